//! An in-memory network endpoint that drops the packets a test selects, and can stall long streams.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use annulus::internal::transport::{
    BoxFuture, Counters, InboundPacket, MemberAddresses, MemoryTransport, Stream, Transport,
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

type Decide<T> = Box<dyn Fn(&[u8]) -> T + Send + Sync>;

/// See [the module](self). It drops nothing by default.
pub struct LossyTransport {
    inner: MemoryTransport,
    send: Decide<std::io::Result<()>>,
    let_in: Decide<bool>,
    largest_stream: Arc<AtomicUsize>,
}

impl LossyTransport {
    pub fn new(inner: MemoryTransport) -> Self {
        Self {
            inner,
            send: Box::new(|_| Ok(())),
            let_in: Box::new(|_| true),
            largest_stream: Arc::new(AtomicUsize::new(usize::MAX)),
        }
    }

    /// Sets a hook for outgoing packets. Its error is returned as the send error.
    #[must_use]
    pub fn with_send_hook(mut self, send: impl Fn(&[u8]) -> std::io::Result<()> + Send + Sync + 'static) -> Self {
        self.send = Box::new(send);
        self
    }

    /// Sets a filter for incoming packets. A packet is dropped if it returns `false`.
    #[must_use]
    pub fn with_inbound_filter(mut self, let_in: impl Fn(&[u8]) -> bool + Send + Sync + 'static) -> Self {
        self.let_in = Box::new(let_in);
        self
    }

    /// Stalls each stream on which more than `largest` bytes arrive, like a path that drops large TCP segments.
    #[must_use]
    pub fn with_stream_limit(mut self, largest: Arc<AtomicUsize>) -> Self {
        self.largest_stream = largest;
        self
    }

    fn limit(&self, inner: Box<dyn Stream>) -> Box<dyn Stream> {
        Box::new(LimitedStream { inner, room: Some(self.largest_stream.load(Ordering::Relaxed)) })
    }
}

struct LimitedStream {
    inner: Box<dyn Stream>,
    /// The bytes that may still arrive, or `None` once the stream has stalled.
    room: Option<usize>,
}

impl AsyncRead for LimitedStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<std::io::Result<()>> {
        let Some(room) = self.room else { return Poll::Pending };
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.inner).poll_read(cx, buf))?;
        self.room = room.checked_sub(buf.filled().len() - before);
        if self.room.is_none() {
            buf.set_filled(before);
            return Poll::Pending;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for LimitedStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<std::io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

impl Transport for LossyTransport {
    fn local_addr(&self) -> SocketAddr {
        self.inner.local_addr()
    }

    fn try_send_packet(&self, to: SocketAddr, bytes: &[u8]) -> std::io::Result<()> {
        (self.send)(bytes)?;
        self.inner.try_send_packet(to, bytes)
    }

    fn recv_packets<'a>(&'a self, into: &'a mut Vec<InboundPacket>, max: usize) -> BoxFuture<'a, std::io::Result<()>> {
        Box::pin(async move {
            loop {
                self.inner.recv_packets(into, max).await?;
                into.retain(|packet| (self.let_in)(&packet.bytes));
                if !into.is_empty() {
                    return Ok(());
                }
            }
        })
    }

    fn connect(
        &self,
        to: SocketAddr,
        deadline: tokio::time::Instant,
    ) -> BoxFuture<'_, std::io::Result<Box<dyn Stream>>> {
        Box::pin(async move { Ok(self.limit(self.inner.connect(to, deadline).await?)) })
    }

    fn accept(&self) -> BoxFuture<'_, std::io::Result<(Box<dyn Stream>, SocketAddr)>> {
        Box::pin(async move {
            let (stream, from) = self.inner.accept().await?;
            Ok((self.limit(stream), from))
        })
    }

    fn close(&self) {
        self.inner.close();
    }

    fn set_members(&self, members: &Arc<MemberAddresses>) {
        self.inner.set_members(members);
    }

    fn counters(&self) -> &Counters {
        self.inner.counters()
    }
}
