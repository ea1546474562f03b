//! Server-sent event streams: limits, framing and shutdown.

use std::sync::Arc;
use std::time::Duration;

use ::http::header::CONTENT_TYPE;
use bytes::Bytes;
use futures_core::Stream;
use futures_util::{StreamExt, stream};
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use serde::Serialize;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use super::error::ApiError;
use super::response::{self, Response};
use crate::node::Node;

/// Interval between keep-alive comments, which keep proxies from closing the stream and detect disconnected clients.
/// Clients rely on it to detect a silent node, so it must not grow.
pub const KEEP_ALIVE: Duration = Duration::from_secs(15);

const EVENT_STREAM: &str = "text/event-stream";

/// Maximum concurrent streams.
const MAX_STREAMS: usize = 256;

/// The stream limit and shutdown signal of one API. Clones share both.
#[derive(Clone)]
pub(super) struct Streams {
    places: Arc<Semaphore>,
    /// Cancelling this ends all current and future streams.
    pub(super) closing: CancellationToken,
}

impl Default for Streams {
    fn default() -> Self {
        Self { places: Arc::new(Semaphore::new(MAX_STREAMS)), closing: CancellationToken::new() }
    }
}

impl Streams {
    /// Starts a stream of events. It ends when `items` ends, the node stops, or `closing` is cancelled.
    pub(super) fn begin<T: Serialize>(
        &self,
        node: &Node,
        items: impl Stream<Item = T> + Send + 'static,
    ) -> Result<Response, ApiError> {
        Ok(self.reserve()?.begin(node, EVENT_STREAM, frames(items)))
    }

    /// Takes a slot. Call it before any costly preparation of a stream.
    pub(super) fn reserve(&self) -> Result<StreamSlot, ApiError> {
        let too_many = |_| ApiError::unavailable("too many streams are open; close some, or try again later");
        let place = self.places.clone().try_acquire_owned().map_err(too_many)?;
        Ok(StreamSlot { place, closing: self.closing.clone() })
    }
}

/// The right to send one stream.
pub(super) struct StreamSlot {
    place: OwnedSemaphorePermit,
    closing: CancellationToken,
}

impl StreamSlot {
    /// Like [`Streams::begin`], for a body in any format.
    pub(super) fn begin(
        self,
        node: &Node,
        content_type: &'static str,
        parts: impl Stream<Item = Bytes> + Send + 'static,
    ) -> Response {
        let Self { place, closing } = self;
        let node = node.clone();
        let over = async move {
            tokio::select! {
                biased;
                () = closing.cancelled() => {}
                _ = node.closed() => {}
            }
        };
        let body = parts.take_until(over).map(move |frame| {
            let _held_until_the_stream_ends = &place;
            frame
        });
        response::stream(content_type, body)
    }
}

/// If the response is a stream of events, ends it when `ended` is cancelled.
pub(super) fn end_with(response: Response, ended: CancellationToken) -> Response {
    if response.headers().get(CONTENT_TYPE).is_none_or(|kind| kind != EVENT_STREAM) {
        return response;
    }
    response.map(|body| StreamBody::new(BodyStream::new(body).take_until(ended.cancelled_owned())).boxed_unsync())
}

/// Encodes each item as a `data:` line of JSON. An initial comment signals that the subscription is active.
fn frames<T: Serialize>(items: impl Stream<Item = T> + Send + 'static) -> impl Stream<Item = Bytes> + Send + 'static {
    let frames = items.map(|item| {
        // Compact JSON has no line breaks, so an item cannot break the framing.
        let json = serde_json::to_string(&item).unwrap_or_else(|_| "null".to_owned());
        Some(Bytes::from(format!("data: {json}\n\n")))
    });
    let first = tokio::time::Instant::now() + KEEP_ALIVE;
    let ticks = stream::unfold(tokio::time::interval_at(first, KEEP_ALIVE), |mut interval| async move {
        interval.tick().await;
        Some((Some(Bytes::from_static(b": still here\n\n")), interval))
    });
    let hello = stream::once(async { Some(Bytes::from_static(b": connected\n\n")) });
    // The ticks never end, so mark the end of the items with `None`.
    let frames = frames.chain(stream::once(async { None }));
    hello
        .chain(stream::select(frames, ticks))
        .take_while(|frame| std::future::ready(frame.is_some()))
        .filter_map(std::future::ready)
}
