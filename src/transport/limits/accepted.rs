//! An accepted stream that counts against the stream budget until it is dropped.

use std::io::{IoSlice, Result};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::budget::StreamPermit;

pub(crate) struct Accepted<S> {
    stream: S,
    permit: StreamPermit,
    before_close: Option<BeforeClose<S>>,
}

type BeforeClose<S> = Box<dyn FnOnce(&S) + Send + Sync>;

impl<S> Drop for Accepted<S> {
    fn drop(&mut self) {
        if let Some(action) = self.before_close.take() {
            action(&self.stream);
        }
    }
}

impl<S> Accepted<S> {
    pub(crate) fn new(stream: S, permit: StreamPermit) -> Self {
        Self { stream, permit, before_close: None }
    }

    /// Sets an action that runs just before the stream closes, even if other layers have wrapped it by then.
    pub(crate) fn before_close(&mut self, action: impl FnOnce(&S) + Send + Sync + 'static) {
        self.before_close = Some(Box::new(action));
    }

    /// Returns whether half of a limit on open streams was used when this one was accepted.
    pub(crate) fn is_crowded(&self) -> bool {
        self.permit.is_crowded
    }

    /// Returns the underlying stream.
    pub(crate) fn get_ref(&self) -> &S {
        &self.stream
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Accepted<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Accepted<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}
