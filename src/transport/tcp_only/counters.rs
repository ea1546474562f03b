//! Counters specific to the TCP-only transport, and a stream wrapper that counts bytes.

use std::io::Result;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::transport::counters::add;

/// Running totals in addition to [`Counters`](crate::transport::Counters).
#[derive(Debug, Default)]
pub(super) struct TcpCounters {
    pub(super) packets_received_errors: AtomicU64,
    pub(super) packets_damaged: AtomicU64,
    pub(super) packets_sent_errors: AtomicU64,
    pub(super) unknown_connections: AtomicU64,
    pub(super) sent_bytes: AtomicU64,
    pub(super) received_bytes: AtomicU64,
}

/// A snapshot of the counters specific to a [`TcpTransport`](super::TcpTransport), as totals since it was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TcpCounterValues {
    /// Inbound packets that could not be read because they were too slow, too long, damaged or malformed.
    pub packets_received_errors: u64,
    /// Inbound packets that did not match their digest. Also counted in `packets_received_errors`.
    pub packets_damaged: u64,
    /// Outbound packets that could not be delivered because the connection failed or timed out.
    pub packets_sent_errors: u64,
    /// Inbound connections whose first byte was not recognized or did not arrive in time.
    pub unknown_connections: u64,
    /// Bytes written to packet and stream connections, including framing.
    pub sent_bytes: u64,
    /// Bytes read from packet and stream connections, including framing.
    pub received_bytes: u64,
}

impl TcpCounters {
    pub(super) fn snapshot(&self) -> TcpCounterValues {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        TcpCounterValues {
            packets_received_errors: read(&self.packets_received_errors),
            packets_damaged: read(&self.packets_damaged),
            packets_sent_errors: read(&self.packets_sent_errors),
            unknown_connections: read(&self.unknown_connections),
            sent_bytes: read(&self.sent_bytes),
            received_bytes: read(&self.received_bytes),
        }
    }
}

/// A connection whose bytes are counted.
pub(super) struct Counted<S> {
    stream: S,
    counters: Arc<TcpCounters>,
}

impl<S> Counted<S> {
    pub(super) fn new(stream: S, counters: Arc<TcpCounters>) -> Self {
        Self { stream, counters }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Counted<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<Result<()>> {
        let before = buf.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buf);
        add(&self.counters.received_bytes, buf.filled().len() - before);
        read
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Counted<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        if let Poll::Ready(Ok(count)) = written {
            add(&self.counters.sent_bytes, count);
        }
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
