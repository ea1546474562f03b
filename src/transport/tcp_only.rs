//! A TCP-only transport that sends each packet over its own connection.
//!
//! Grafana's databases gossip this way. A [`Framing`] defines the encoding. This module limits the duration, size and
//! number of connections:
//!
//! * **Inbound:** the first byte must arrive within two seconds, and a whole packet within
//!   [`TcpSettings::read_timeout`]. [`Limits`] bound the connections, [`TcpSettings::max_packet`] bounds each packet,
//!   and a [`ByteBudget`] bounds all packets being read. A packet that does not match its digest is dropped and
//!   counted.
//! * **Outbound:** sending never blocks. Packets pass through bounded per-destination queues to a bounded number of
//!   writers. Unresponsive peers can occupy at most half of the writers, so they cannot block probes to other peers.
//! * **TLS:** the optional handshake ([`Secure`]) comes first and has its own deadlines. A peer that hangs during the
//!   handshake is treated as one that does not read packets.
//!
//! `Ok` from [`try_send_packet`](Transport::try_send_packet) means that the packet was queued. The outcome is recorded
//! in the counters. Packets to the same destination may be reordered.

mod counters;
mod inbound;
mod outbound;
mod outbox;
#[cfg(test)]
mod tests;

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

pub use self::counters::TcpCounterValues;
use self::counters::{Counted, TcpCounters};
use self::outbox::{MAX_WRITES_PER_DESTINATION, PacketOutbox};
use super::close::CloseSignal;
use super::counters::Counters;
use super::error::{BindError, Protocol};
use super::framing::Framing;
use super::io::connect_by;
use super::limits::budget::StreamBudget;
use super::secure::{Dialed, Secure};
use super::tcp::{self, TcpListeners};
use super::{
    AllowList, BoxFuture, ByteBudget, InboundPacket, Limits, MemberAddresses, PacketQueue, Rates, Stream, Transport,
    canonical, closed_error,
};
use crate::task;

/// Limits and timeouts of a [`TcpTransport`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct TcpSettings {
    /// Limits on inbound connections, including those that carry a single packet. The defaults are 512 open connections
    /// in total and 64 per IP address, opened at up to the rates of [`Rates::PACKETS`].
    pub limits: Limits,
    /// Maximum size of a sent or received packet, in bytes. Default 10 MiB + 64 KiB.
    pub max_packet: usize,
    /// Timeout for receiving a whole packet. Default 5 s.
    pub read_timeout: Duration,
    /// Timeout for opening the connection for a packet. Default 2 s.
    pub dial_timeout: Duration,
    /// Timeout for writing a packet. Default 5 s.
    pub write_timeout: Duration,
    /// Maximum number of concurrent packet writes (minimum 2). Each uses a socket but no thread. Default 64.
    pub writers: usize,
}

impl Default for TcpSettings {
    fn default() -> Self {
        Self {
            // Each packet needs its own connection, so apply the packet rate limits to connections.
            limits: Limits { max_streams: 512, max_streams_per_ip: 64, streams: Rates::PACKETS, ..Limits::default() },
            max_packet: (10 << 20) + (64 << 10),
            read_timeout: Duration::from_secs(5),
            dial_timeout: Duration::from_secs(2),
            write_timeout: Duration::from_secs(5),
            writers: 64,
        }
    }
}

/// A TCP-only [`Transport`] that sends each packet over its own connection, as Grafana's databases do.
///
/// Its tasks belong to the tokio runtime in which it was bound.
pub struct TcpTransport {
    to_accept: tokio::sync::Mutex<mpsc::Receiver<(Box<dyn Stream>, SocketAddr)>>,
    shared: Arc<Shared>,
    runtime: Handle,
}

/// State shared by the tasks of a transport.
struct Shared {
    addrs: Vec<SocketAddr>,
    /// A packet names its own sender, so the allowed networks must be applied to its connection.
    allowed: Option<Arc<AllowList>>,
    settings: TcpSettings,
    framing: Arc<dyn Framing>,
    /// `None` for plaintext connections.
    secure: Option<Arc<dyn Secure>>,
    /// The address that is announced to others.
    advertised: OnceLock<SocketAddr>,
    /// `None` once closed.
    listeners: Mutex<Option<TcpListeners>>,
    packets: PacketQueue,
    streams: mpsc::Sender<(Box<dyn Stream>, SocketAddr)>,
    outbox: Mutex<PacketOutbox>,
    /// Notified when packets are written or dropped.
    finished: Notify,
    budget: ByteBudget,
    /// Set when the transport is closed. No new work starts after that.
    closed: CloseSignal,
    /// Set when the accept task has ended and the port is free.
    ended: CloseSignal,
    counters: Counters,
    tcp: Arc<TcpCounters>,
}

impl Shared {
    fn listeners(&self) -> MutexGuard<'_, Option<TcpListeners>> {
        self.listeners.lock()
    }

    /// Applies the security layer, if any, to an outgoing connection.
    async fn secured(&self, to: SocketAddr, stream: TcpStream, deadline: Instant) -> io::Result<Dialed> {
        match &self.secure {
            None => Ok(Dialed { stream: Box::new(stream), settled: true }),
            Some(secure) => secure.dialed(canonical(to), Box::new(stream), deadline).await,
        }
    }
}

impl std::fmt::Debug for TcpTransport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TcpTransport").field("addrs", &self.shared.addrs).finish_non_exhaustive()
    }
}

impl TcpTransport {
    /// Listens on every address, with the same port. Port 0 picks one that is free for all of them.
    ///
    /// Duplicate addresses are bound once.
    ///
    /// # Errors
    /// Returns a [`BindError`] if an address cannot be bound, if `ips` is empty, or if called outside a tokio runtime.
    /// No socket remains bound.
    pub fn bind(
        ips: &[IpAddr],
        port: u16,
        settings: TcpSettings,
        framing: Arc<dyn Framing>,
    ) -> Result<Self, BindError> {
        Self::bind_secured(ips, port, settings, framing, None, None)
    }

    /// Like [`bind`](Self::bind), with an optional security layer and allow-list for each connection.
    pub(crate) fn bind_secured(
        ips: &[IpAddr],
        port: u16,
        settings: TcpSettings,
        framing: Arc<dyn Framing>,
        secure: Option<Arc<dyn Secure>>,
        allowed: Option<Arc<AllowList>>,
    ) -> Result<Self, BindError> {
        let first = ips.first().copied().unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
        if ips.is_empty() {
            return Err(BindError::invalid_use(first, port, "the list of addresses to listen on is empty"));
        }
        let Ok(runtime) = Handle::try_current() else {
            return Err(BindError::invalid_use(first, port, "sockets can be bound only inside a tokio runtime"));
        };
        let mut addrs = Vec::<SocketAddr>::new();
        let mut listeners = Vec::new();
        let mut port = port;
        for &ip in ips {
            if addrs.iter().any(|addr| addr.ip() == ip) {
                continue;
            }
            let explain = |error| BindError::from_io(ip, port, Protocol::Tcp, error);
            let listener = tcp::open(SocketAddr::new(ip, port)).map_err(explain)?;
            port = listener.local_addr().map_err(explain)?.port();
            addrs.push(SocketAddr::new(ip, port));
            listeners.push(listener);
        }
        let (streams, to_accept) = mpsc::channel(settings.limits.max_streams.max(1));
        // A handshake adds two round trips, so allow more concurrent writes to keep the same packet rate.
        let per_destination =
            if secure.is_some() { 2 * MAX_WRITES_PER_DESTINATION } else { MAX_WRITES_PER_DESTINATION };
        let shared = Arc::new(Shared {
            addrs,
            allowed,
            settings,
            framing,
            secure,
            advertised: OnceLock::new(),
            listeners: Mutex::new(Some(TcpListeners::new(listeners, StreamBudget::new(&settings.limits)))),
            packets: PacketQueue::default(),
            streams,
            outbox: Mutex::new(PacketOutbox::new(settings.writers, per_destination)),
            finished: Notify::new(),
            budget: ByteBudget::default(),
            closed: CloseSignal::new(),
            ended: CloseSignal::new(),
            counters: Counters::default(),
            tcp: Arc::default(),
        });
        task::spawn_on(&runtime, inbound::accept_loop(shared.clone()));
        Ok(Self { to_accept: tokio::sync::Mutex::new(to_accept), shared, runtime })
    }

    /// Sets the address at which peers reach this transport, if it differs from the bound address. Every packet carries
    /// this address, and peers reply to it. Only the first call has an effect, and only before the first packet is
    /// sent.
    pub fn advertise(&self, addr: SocketAddr) {
        let _ = self.shared.advertised.set(addr);
    }

    /// Returns all bound addresses, in the order in which they were given.
    #[must_use]
    pub fn local_addrs(&self) -> &[SocketAddr] {
        &self.shared.addrs
    }

    fn queue(&self, to: SocketAddr, bytes: &[u8]) -> io::Result<()> {
        let shared = &self.shared;
        if shared.closed.is_closed() {
            return Err(closed_error());
        }
        if bytes.len() > shared.settings.max_packet {
            let text =
                format!("a packet of {} bytes exceeds the limit of {} bytes", bytes.len(), shared.settings.max_packet);
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        shared.advertised.get_or_init(|| self.local_addr());
        let pushed = shared.outbox.lock().push(Instant::now(), canonical(to), Bytes::copy_from_slice(bytes));
        let Some(dropped) = pushed else { return Err(io::ErrorKind::WouldBlock.into()) };
        outbound::dropped(shared, dropped);
        outbound::pump(shared, &self.runtime);
        Ok(())
    }
}

impl Transport for TcpTransport {
    fn local_addr(&self) -> SocketAddr {
        // `bind` refuses an empty list.
        self.shared.addrs[0]
    }

    fn try_send_packet(&self, to: SocketAddr, bytes: &[u8]) -> io::Result<()> {
        let queued = self.queue(to, bytes);
        // Count only a failure to queue the packet here. A queued packet is counted later, when it is written.
        if queued.is_err() { self.shared.counters.sent(bytes.len(), queued) } else { queued }
    }

    fn recv_packets<'a>(&'a self, into: &'a mut Vec<InboundPacket>, max: usize) -> BoxFuture<'a, io::Result<()>> {
        let Shared { packets, ended, counters, .. } = &*self.shared;
        Box::pin(ended.unless_closed(async move {
            let count = packets.pop_into(into, max).await;
            for packet in into.iter().rev().take(count) {
                counters.received(packet.bytes.len());
            }
            Ok(())
        }))
    }

    fn connect(&self, to: SocketAddr, deadline: Instant) -> BoxFuture<'_, io::Result<Box<dyn Stream>>> {
        let Shared { closed, framing, counters, tcp, .. } = &*self.shared;
        Box::pin(async move {
            let open = async {
                let stream = tcp::connect(&self.shared.addrs, to, deadline).await?;
                let mut stream = Counted::new(self.shared.secured(to, stream, deadline).await?.stream, tcp.clone());
                connect_by(deadline, stream.write_all(&[framing.stream_byte()])).await?;
                Ok(stream)
            };
            let stream = counters.connected(closed.unless_closed(open).await)?;
            Ok(Box::new(stream) as Box<dyn Stream>)
        })
    }

    fn accept(&self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, SocketAddr)>> {
        Box::pin(self.shared.ended.unless_closed(async move {
            let mut to_accept = self.to_accept.lock().await;
            to_accept.recv().await.ok_or_else(closed_error)
        }))
    }

    fn flush(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            // Wait only for packets queued so far: a node that still responds to peers always has more to send.
            let last = self.shared.outbox.lock().last();
            loop {
                // Created before the check, so that a packet finishing in between is not missed.
                let finished = self.shared.finished.notified();
                if self.shared.outbox.lock().is_finished(last) {
                    return;
                }
                finished.await;
            }
        })
    }

    fn set_members(&self, members: &Arc<MemberAddresses>) {
        if let Some(listeners) = &*self.shared.listeners() {
            listeners.budget.sources.set_members(members);
        }
    }

    fn close(&self) {
        self.shared.closed.close();
        *self.shared.listeners() = None;
        // Writes in progress finish. Queued packets are dropped.
        outbound::dropped(&self.shared, self.shared.outbox.lock().clear());
        self.shared.finished.notify_waiters();
        // Close the streams that are waiting to be accepted. If the lock is taken, an `accept` is waiting, which means
        // that no stream is queued.
        if let Ok(mut to_accept) = self.to_accept.try_lock() {
            to_accept.close();
            while to_accept.try_recv().is_ok() {}
        }
    }

    fn counters(&self) -> &Counters {
        &self.shared.counters
    }

    fn tcp_counters(&self) -> Option<TcpCounterValues> {
        Some(self.shared.tcp.snapshot())
    }
}

impl Drop for TcpTransport {
    fn drop(&mut self) {
        self.close();
    }
}
