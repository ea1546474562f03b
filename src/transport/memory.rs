//! An in-memory network with fault injection, for tests.
//!
//! It passes the same test suite as [`NetTransport`](super::NetTransport), but needs no ports and loses packets only
//! when configured to. Faults behave as on a real network: packets disappear without an error, connection attempts hang
//! until their deadline, and open streams stall until the network heals.
//!
//! ```
//! use annulus::transport::{MemoryNetwork, Transport};
//!
//! let network = MemoryNetwork::new();
//! let a = network.endpoint("10.0.0.1:7946".parse().unwrap());
//! let b = network.endpoint("10.0.0.2:7946".parse().unwrap());
//! network.partition(&[a.local_addr()], &[b.local_addr()]);
//! a.try_send_packet(b.local_addr(), b"lost").unwrap();
//! network.heal();
//! ```

use std::collections::{HashMap, HashSet};
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::close::CloseSignal;
use super::counters::{Counters, add};
use super::io::connect_by;
use super::limits::accepted::Accepted;
use super::limits::budget::StreamBudget;
use super::limits::rate::{MemberAddresses, Sources};
use super::queue::PacketQueue;
use super::{BoxFuture, InboundPacket, Limits, Stream, Transport, canonical, check_packet_size, closed_error};

/// Bytes that a stream buffers in each direction before writes wait.
const STREAM_BUFFER: usize = 64 * 1024;
/// Maximum number of streams waiting to be accepted, like a listener's backlog.
const BACKLOG: usize = 1024;
/// The start of IANA's dynamic port range, used for automatically assigned ports.
const FIRST_FREE_PORT: u16 = 49_152;

/// An in-memory network with fault injection, for tests. Clones share the same network.
#[derive(Clone, Debug, Default)]
pub struct MemoryNetwork {
    hub: Arc<Mutex<Hub>>,
}

#[derive(Debug, Default)]
struct Hub {
    endpoints: HashMap<SocketAddr, Arc<Endpoint>>,
    down: HashSet<SocketAddr>,
    /// Pairs that cannot reach each other, in both orders.
    cut: HashSet<(SocketAddr, SocketAddr)>,
    loss: Option<Loss>,
    ports_given: u16,
    /// Tasks blocked on a stalled stream, woken when the faults change.
    stalled: Vec<Waker>,
}

#[derive(Debug)]
struct Endpoint {
    addr: SocketAddr,
    packets: PacketQueue,
    backlog: mpsc::Sender<(MemoryStream, SocketAddr)>,
    to_accept: tokio::sync::Mutex<mpsc::Receiver<(MemoryStream, SocketAddr)>>,
    sources: Sources,
    budget: Arc<StreamBudget>,
    closed: CloseSignal,
    counters: Counters,
}

impl MemoryNetwork {
    /// Creates a network with no endpoints and no faults.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an endpoint at `addr` with default [`Limits`]. Port 0 picks a free port.
    ///
    /// An existing endpoint at that address is closed, as if its node had crashed and restarted.
    #[must_use]
    pub fn endpoint(&self, addr: SocketAddr) -> MemoryTransport {
        self.endpoint_with(addr, Limits::default())
    }

    /// Like [`endpoint`](Self::endpoint), with custom limits. `limits.receive_buffer` is ignored: the endpoint queues
    /// at most [`PacketQueue::DEFAULT_CAPACITY`] packets.
    #[must_use]
    pub fn endpoint_with(&self, addr: SocketAddr, limits: Limits) -> MemoryTransport {
        let mut hub = self.hub.lock();
        let mut addr = canonical(addr);
        if addr.port() == 0 {
            addr.set_port(hub.free_port(addr));
        }
        let (backlog, to_accept) = mpsc::channel(BACKLOG);
        let endpoint = Arc::new(Endpoint {
            addr,
            packets: PacketQueue::default(),
            backlog,
            to_accept: tokio::sync::Mutex::new(to_accept),
            sources: Sources::new(limits.packets, limits.limit_loopback),
            budget: StreamBudget::new(&limits),
            closed: CloseSignal::new(),
            counters: Counters::default(),
        });
        if let Some(former) = hub.endpoints.insert(addr, Arc::clone(&endpoint)) {
            former.shut();
        }
        MemoryTransport { network: self.clone(), endpoint }
    }

    /// Disconnects or reconnects an address. While it is down, it neither sends nor receives.
    pub fn set_down(&self, addr: SocketAddr, down: bool) {
        self.change_faults(|hub| {
            if down {
                hub.down.insert(canonical(addr));
            } else {
                hub.down.remove(&canonical(addr));
            }
        });
    }

    /// Blocks traffic in both directions between the addresses in `one` and those in `other`. Existing partitions
    /// remain.
    pub fn partition(&self, one: &[SocketAddr], other: &[SocketAddr]) {
        self.change_faults(|hub| {
            for a in one.iter().copied().map(canonical) {
                for b in other.iter().copied().map(canonical) {
                    hub.cut.insert((a, b));
                    hub.cut.insert((b, a));
                }
            }
        });
    }

    /// Removes all partitions. Addresses that are down and packet loss are not affected.
    pub fn heal(&self) {
        self.change_faults(|hub| hub.cut.clear());
    }

    /// Drops the fraction `part` of all packets (0 is none, 1 is all), chosen pseudo-randomly from `seed`. Streams are
    /// not affected.
    pub fn set_loss(&self, part: f64, seed: u64) {
        self.change_faults(|hub| hub.loss = (part > 0.0).then_some(Loss { part, state: seed }));
    }

    fn change_faults(&self, change: impl FnOnce(&mut Hub)) {
        let stalled = {
            let mut hub = self.hub.lock();
            change(&mut hub);
            std::mem::take(&mut hub.stalled)
        };
        stalled.into_iter().for_each(Waker::wake);
    }
}

impl Endpoint {
    /// Ends pending calls and closes the streams that are waiting to be accepted.
    fn shut(&self) {
        self.closed.close();
        // Only a pending accept holds the lock, and in that case the backlog is empty.
        if let Ok(mut to_accept) = self.to_accept.try_lock() {
            to_accept.close();
            while to_accept.try_recv().is_ok() {}
        }
    }
}

impl Hub {
    fn reaches(&self, from: SocketAddr, to: SocketAddr) -> bool {
        !self.down.contains(&from) && !self.down.contains(&to) && !self.cut.contains(&(from, to))
    }

    /// Returns `Ready` if `from` can reach `to`. Otherwise the task is woken when the faults change.
    fn poll_link(&mut self, from: SocketAddr, to: SocketAddr, cx: &Context<'_>) -> Poll<()> {
        if self.reaches(from, to) {
            return Poll::Ready(());
        }
        if !self.stalled.iter().any(|waker| waker.will_wake(cx.waker())) {
            self.stalled.push(cx.waker().clone());
        }
        Poll::Pending
    }

    /// Returns a port that no endpoint at this IP address uses.
    fn free_port(&mut self, addr: SocketAddr) -> u16 {
        let mut port = self.next_port();
        for _ in FIRST_FREE_PORT..u16::MAX {
            if !self.endpoints.contains_key(&SocketAddr::new(addr.ip(), port)) {
                break;
            }
            port = self.next_port();
        }
        port
    }

    /// Returns the next dynamic port in rotation, for the local end of a stream.
    fn next_port(&mut self) -> u16 {
        let port = FIRST_FREE_PORT + self.ports_given;
        self.ports_given = (self.ports_given + 1) % (u16::MAX - FIRST_FREE_PORT);
        port
    }
}

/// An endpoint of a [`MemoryNetwork`]. It closes when dropped.
#[derive(Debug)]
pub struct MemoryTransport {
    network: MemoryNetwork,
    endpoint: Arc<Endpoint>,
}

impl MemoryTransport {
    fn send(&self, to: SocketAddr, bytes: &[u8]) -> io::Result<()> {
        check_packet_size(bytes)?;
        let Endpoint { addr: from, closed, .. } = &*self.endpoint;
        if closed.is_closed() {
            return Err(closed_error());
        }
        let to = canonical(to);
        let receiver = {
            let mut hub = self.network.hub.lock();
            let lost = hub.loss.as_mut().is_some_and(Loss::next);
            if lost || !hub.reaches(*from, to) { None } else { hub.endpoints.get(&to).cloned() }
        };
        // As with UDP, the sender gets no error if there is no receiver.
        if let Some(receiver) = receiver {
            if !receiver.sources.allows(Instant::now().into_std(), from.ip()) {
                add(&receiver.counters.packets_over_rate, 1);
                return Ok(());
            }
            let packet = InboundPacket { from: *from, bytes: Bytes::copy_from_slice(bytes) };
            if receiver.packets.push(packet).is_some() {
                add(&receiver.counters.packets_dropped, 1);
            }
        }
        Ok(())
    }

    async fn open_stream(&self, to: SocketAddr) -> io::Result<MemoryStream> {
        let from = self.endpoint.addr;
        let to = canonical(to);
        // Retried whenever the faults change, just as TCP retransmits its SYN.
        let (listener, port) = poll_fn(|cx| {
            let mut hub = self.network.hub.lock();
            ready!(hub.poll_link(from, to, cx));
            Poll::Ready((hub.endpoints.get(&to).cloned(), hub.next_port()))
        })
        .await;
        let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
        let listener = listener.ok_or_else(refused)?;
        let (ours, theirs) = tokio::io::duplex(STREAM_BUFFER);
        let end = |pipe, local, remote| MemoryStream { pipe, hub: Arc::clone(&self.network.hub), local, remote };
        let sender = SocketAddr::new(from.ip(), port);
        listener.backlog.try_send((end(theirs, to, from), sender)).map_err(|_| refused())?;
        Ok(end(ours, from, to))
    }
}

impl Transport for MemoryTransport {
    fn local_addr(&self) -> SocketAddr {
        self.endpoint.addr
    }

    fn try_send_packet(&self, to: SocketAddr, bytes: &[u8]) -> io::Result<()> {
        self.endpoint.counters.sent(bytes.len(), self.send(to, bytes))
    }

    fn recv_packets<'a>(&'a self, into: &'a mut Vec<InboundPacket>, max: usize) -> BoxFuture<'a, io::Result<()>> {
        let Endpoint { packets, closed, counters, .. } = &*self.endpoint;
        Box::pin(closed.unless_closed(async move {
            let count = packets.pop_into(into, max).await;
            for packet in into.iter().rev().take(count) {
                counters.received(packet.bytes.len());
            }
            Ok(())
        }))
    }

    fn connect(&self, to: SocketAddr, deadline: Instant) -> BoxFuture<'_, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let stream = self.endpoint.closed.unless_closed(connect_by(deadline, self.open_stream(to))).await;
            self.endpoint.counters.connected(stream).map(|stream| Box::new(stream) as Box<dyn Stream>)
        })
    }

    fn accept(&self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, SocketAddr)>> {
        let Endpoint { to_accept, budget, closed, counters, .. } = &*self.endpoint;
        Box::pin(closed.unless_closed(async move {
            loop {
                let (stream, from) = to_accept.lock().await.recv().await.ok_or_else(closed_error)?;
                let permit = match budget.try_take(from.ip()) {
                    Ok(permit) => permit,
                    Err(why) => {
                        counters.stream_refused(why);
                        continue;
                    }
                };
                add(&counters.streams_in, 1);
                return Ok((Box::new(Accepted::new(stream, permit)) as Box<dyn Stream>, from));
            }
        }))
    }

    fn set_members(&self, members: &Arc<MemberAddresses>) {
        self.endpoint.sources.set_members(members);
        self.endpoint.budget.sources.set_members(members);
    }

    fn close(&self) {
        self.endpoint.shut();
        let mut hub = self.network.hub.lock();
        // Another endpoint may have taken the address meanwhile.
        if hub.endpoints.get(&self.endpoint.addr).is_some_and(|current| Arc::ptr_eq(current, &self.endpoint)) {
            hub.endpoints.remove(&self.endpoint.addr);
        }
    }

    fn counters(&self) -> &Counters {
        &self.endpoint.counters
    }
}

impl Drop for MemoryTransport {
    fn drop(&mut self) {
        self.close();
    }
}

/// One end of a stream. While the two addresses cannot reach each other, neither data nor EOF is delivered.
#[derive(Debug)]
struct MemoryStream {
    pipe: DuplexStream,
    hub: Arc<Mutex<Hub>>,
    local: SocketAddr,
    remote: SocketAddr,
}

impl MemoryStream {
    fn poll_link(&self, cx: &Context<'_>) -> Poll<()> {
        self.hub.lock().poll_link(self.local, self.remote, cx)
    }
}

impl AsyncRead for MemoryStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_link(cx));
        Pin::new(&mut self.pipe).poll_read(cx, buf)
    }
}

impl AsyncWrite for MemoryStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_link(cx));
        Pin::new(&mut self.pipe).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_shutdown(cx)
    }
}

/// Selects the packets to drop. Uses SplitMix64, so a seed gives the same result on every machine and in every release.
#[derive(Debug)]
struct Loss {
    part: f64,
    state: u64,
}

impl Loss {
    /// Returns whether the next packet is dropped.
    fn next(&mut self) -> bool {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = self.state;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        bits ^= bits >> 31;
        // Map the upper 53 bits to [0, 1).
        ((bits >> 11) as f64) / ((1_u64 << 53) as f64) < self.part
    }
}
