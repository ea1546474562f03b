//! An in-memory network endpoint that drops the packets a test selects. Streams are unaffected.

use std::net::SocketAddr;
use std::sync::Arc;

use annulus::transport::{BoxFuture, Counters, InboundPacket, MemberAddresses, MemoryTransport, Stream, Transport};

type Decide<T> = Box<dyn Fn(&[u8]) -> T + Send + Sync>;

/// See [the module](self). It drops nothing by default.
pub struct LossyTransport {
    inner: MemoryTransport,
    send: Decide<std::io::Result<()>>,
    let_in: Decide<bool>,
}

impl LossyTransport {
    pub fn new(inner: MemoryTransport) -> Self {
        Self { inner, send: Box::new(|_| Ok(())), let_in: Box::new(|_| true) }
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
        self.inner.connect(to, deadline)
    }

    fn accept(&self) -> BoxFuture<'_, std::io::Result<(Box<dyn Stream>, SocketAddr)>> {
        self.inner.accept()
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
