//! Request bodies that can be sent again after a failed attempt.

use std::future::{pending, ready};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::HeaderMap;
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::ForwardedBody;
use crate::connector::BoxError;

/// A request body that may be reusable for another attempt.
pub(super) enum RetryBody {
    /// The data and the trailers.
    Buffered(Bytes, Option<HeaderMap>),
    /// A streamed body. It can be used for another attempt only if none of it has been read. Each read is notified.
    Unread(Arc<Mutex<Option<ForwardedBody>>>, Arc<Notify>),
}

impl RetryBody {
    pub(super) fn is_available(&self) -> bool {
        match self {
            Self::Buffered(..) => true,
            Self::Unread(body, _) => body.lock().is_some(),
        }
    }

    /// Waits until a chunk of a streamed body is read for sending.
    pub(super) async fn progress(&self) {
        match self {
            Self::Buffered(..) => pending().await,
            Self::Unread(_, moved) => moved.notified().await,
        }
    }

    pub(super) fn next(&self) -> Option<ForwardedBody> {
        match self {
            Self::Buffered(bytes, trailers) => {
                let data = Full::new(bytes.clone()).map_err(BoxError::from);
                Some(match trailers.clone() {
                    None => data.boxed_unsync(),
                    Some(trailers) => data.with_trailers(ready(Some(Ok(trailers)))).boxed_unsync(),
                })
            }
            Self::Unread(place, moved) => {
                let body = place.lock().take()?;
                Some(BorrowedBody { body: Some(body), place: place.clone(), moved: moved.clone() }.boxed_unsync())
            }
        }
    }
}

/// A streamed body that is lent to one attempt. If it is dropped unread, it goes back into `place` for the next
/// attempt.
struct BorrowedBody {
    body: Option<ForwardedBody>,
    place: Arc<Mutex<Option<ForwardedBody>>>,
    moved: Arc<Notify>,
}

impl Body for BorrowedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        self.place = Arc::default();
        self.moved.notify_one();
        match &mut self.body {
            Some(body) => Pin::new(body).poll_frame(context),
            None => Poll::Ready(None),
        }
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(SizeHint::default, Body::size_hint)
    }
}

impl Drop for BorrowedBody {
    fn drop(&mut self) {
        // Put the body back for the next attempt. If it has been read from, `place` is no longer shared with the
        // `RetryBody`, so this discards it.
        *self.place.lock() = self.body.take();
    }
}
