//! An in-memory network with fault injection, for tests.
//!
//! It passes the same test suite as [`NetTransport`](super::NetTransport), but needs no ports and loses packets only
//! when configured to. Faults behave as on a real network: packets disappear without an error, connection attempts hang
//! until their deadline, and open streams stall until the network heals.
//!
//! A closed endpoint is a process that has ended: its port refuses connections. For a host that has died, first call
//! [`MemoryNetwork::set_down`].
//!
//! ```
//! use annulus::internal::transport::{MemoryNetwork, Transport};
//!
//! let network = MemoryNetwork::new();
//! let a = network.endpoint("10.0.0.1:7946".parse().unwrap());
//! let b = network.endpoint("10.0.0.2:7946".parse().unwrap());
//! network.partition(&[a.local_addr()], &[b.local_addr()]);
//! a.try_send_packet(b.local_addr(), b"lost").unwrap();
//! network.heal();
//! ```

mod stream;

use std::collections::{HashMap, HashSet};
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::Instant;

pub(crate) use self::stream::MemoryStream;
use super::close::CloseSignal;
use super::counters::{Counters, add};
use super::io::connect_by;
use super::limits::accepted::Accepted;
use super::limits::budget::StreamBudget;
use super::limits::rate::{MemberAddresses, Sources};
use super::queue::PacketQueue;
use super::{BoxFuture, InboundPacket, Limits, Stream, Transport, canonical, check_packet_size, closed_error};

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
    /// Addresses that accept streams but receive no packets.
    packets_blocked: HashSet<SocketAddr>,
    /// The blocked directions, as pairs of sender and receiver.
    cut: HashSet<(SocketAddr, SocketAddr)>,
    /// The directions that a firewall rejects, as pairs of sender and receiver.
    rejected: HashSet<(SocketAddr, SocketAddr)>,
    /// The idle timeouts of the proxies, by the address behind them.
    proxies: HashMap<SocketAddr, Duration>,
    /// One-way delays by address pair. Each pair is stored as both `(a, b)` and `(b, a)`.
    delays: HashMap<(SocketAddr, SocketAddr), Duration>,
    /// The bandwidth limits by sending address.
    uplinks: HashMap<SocketAddr, stream::Uplink>,
    /// The bytes written to all streams.
    stream_bytes: u64,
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

    /// Drops or delivers again all packets to an address.
    #[cfg(feature = "testing")]
    pub(crate) fn block_packets(&self, addr: SocketAddr, blocked: bool) {
        let mut hub = self.hub.lock();
        if blocked {
            hub.packets_blocked.insert(canonical(addr));
        } else {
            hub.packets_blocked.remove(&canonical(addr));
        }
    }

    /// Blocks traffic in both directions between the addresses in `one` and those in `other`. Existing partitions
    /// remain.
    pub fn partition(&self, one: &[SocketAddr], other: &[SocketAddr]) {
        self.cut_one_way(one, other);
        self.cut_one_way(other, one);
    }

    /// Blocks traffic from `senders` to `receivers`.
    pub(crate) fn cut_one_way(&self, senders: &[SocketAddr], receivers: &[SocketAddr]) {
        self.change_faults(|hub| {
            for from in senders.iter().copied().map(canonical) {
                hub.cut.extend(receivers.iter().map(|to| (from, canonical(*to))));
            }
        });
    }

    /// Puts a rejecting firewall between the addresses in `one` and those in `other`. It refuses connections, drops
    /// packets, and resets an open stream when that is next used.
    pub fn reject(&self, one: &[SocketAddr], other: &[SocketAddr]) {
        let mut hub = self.hub.lock();
        for a in one.iter().copied().map(canonical) {
            for b in other.iter().copied().map(canonical) {
                hub.rejected.extend([(a, b), (b, a)]);
            }
        }
    }

    /// Puts a proxy in front of an address, or removes it. The proxy closes each new stream once that has been idle for
    /// `idle_timeout`. If no endpoint has the address, the proxy accepts a connection and then closes it.
    /// Like a sidecar, it connects from the IP address behind it.
    pub fn set_proxy(&self, addr: SocketAddr, idle_timeout: Option<Duration>) {
        let mut hub = self.hub.lock();
        match idle_timeout {
            Some(timeout) => hub.proxies.insert(canonical(addr), timeout),
            None => hub.proxies.remove(&canonical(addr)),
        };
    }

    /// Removes all partitions and firewalls. Addresses that are down, proxies, delays and packet loss are not affected.
    pub fn heal(&self) {
        self.change_faults(|hub| {
            hub.cut.clear();
            hub.rejected.clear();
        });
    }

    /// Drops the fraction `part` of all packets (0 is none, 1 is all), chosen pseudo-randomly from `seed`. Streams are
    /// not affected.
    pub fn set_loss(&self, part: f64, seed: u64) {
        self.change_faults(|hub| hub.loss = (part > 0.0).then_some(Loss { part, state: seed }));
    }

    /// Delays packets and stream data in each direction between the addresses in `one` and those in `other`. Opening a
    /// stream takes a round trip. A `delay` of zero restores the link.
    pub fn set_delay(&self, one: &[SocketAddr], other: &[SocketAddr], delay: Duration) {
        let mut hub = self.hub.lock();
        for a in one.iter().copied().map(canonical) {
            for b in other.iter().copied().map(canonical).filter(|b| *b != a) {
                hub.delays.extend([((a, b), delay), ((b, a), delay)]);
            }
        }
    }

    /// Limits the total rate at which an address sends on its streams. 0 removes the limit.
    #[cfg(feature = "testing")]
    pub(crate) fn limit_bandwidth(&self, addr: SocketAddr, bytes_per_second: u64) {
        self.hub.lock().uplinks.entry(canonical(addr)).or_default().bytes_per_second = bytes_per_second;
    }

    #[cfg(feature = "testing")]
    pub(crate) fn stream_bytes(&self) -> u64 {
        self.hub.lock().stream_bytes
    }

    /// Waits until `from` can reach `to`. Returns a new stream.
    pub(crate) async fn open_link(&self, from: SocketAddr, to: SocketAddr) -> OpenedLink {
        // Retried whenever the faults change, just as TCP retransmits its SYN.
        let (port, delay) = poll_fn(|cx| {
            let mut hub = self.hub.lock();
            ready!(hub.poll_link(from, to, cx));
            Poll::Ready((hub.next_port(), hub.delay(from, to)))
        })
        .await;
        if !delay.is_zero() {
            tokio::time::sleep(2 * delay).await;
        }
        let (local, remote) = MemoryStream::pair(&self.hub, from, to);
        OpenedLink { local, remote, source: SocketAddr::new(from.ip(), port) }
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

/// Both ends of a new stream.
pub(crate) struct OpenedLink {
    pub(crate) local: MemoryStream,
    pub(crate) remote: MemoryStream,
    /// The address that the remote end sees.
    pub(crate) source: SocketAddr,
}

impl Endpoint {
    fn deliver(&self, packet: InboundPacket) {
        if !self.sources.allows(Instant::now().into_std(), packet.from.ip()) {
            add(&self.counters.packets_over_rate, 1);
        } else if self.packets.push(packet).is_some() {
            add(&self.counters.packets_dropped, 1);
        }
    }

    /// Ends pending calls and closes the streams that are waiting to be accepted.
    fn shut(&self) {
        self.closed.close();
        // Skipping this is safe if the lock is taken: only a waiting `accept` holds it, and then no stream is queued.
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

    fn rejects(&self, from: SocketAddr, to: SocketAddr) -> bool {
        self.rejected.contains(&(from, to))
    }

    fn delay(&self, from: SocketAddr, to: SocketAddr) -> Duration {
        self.delays.get(&(from, to)).copied().unwrap_or_default()
    }

    /// Returns `Ready` if both directions are open, as TCP needs. Otherwise the task is woken when the faults change.
    fn poll_link(&mut self, from: SocketAddr, to: SocketAddr, cx: &Context<'_>) -> Poll<()> {
        if self.reaches(from, to) && self.reaches(to, from) {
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
        let (receiver, delay) = {
            let mut hub = self.network.hub.lock();
            let lost = hub.loss.as_mut().is_some_and(Loss::next);
            let is_blocked = hub.rejects(*from, to) || hub.packets_blocked.contains(&to);
            let arrives = !lost && !is_blocked && hub.reaches(*from, to);
            (hub.endpoints.get(&to).filter(|_| arrives).cloned(), hub.delay(*from, to))
        };
        // As with UDP, the sender gets no error if there is no receiver.
        let Some(receiver) = receiver else { return Ok(()) };
        let packet = InboundPacket { from: *from, bytes: Bytes::copy_from_slice(bytes) };
        if delay.is_zero() {
            receiver.deliver(packet);
        } else {
            let arrival = Instant::now() + delay;
            // Spawn directly on tokio. `task::spawn` would tie the task to the sender, but a packet in flight must
            // arrive even if its sender is paused or killed.
            Handle::try_current().map_err(io::Error::other)?.spawn(async move {
                tokio::time::sleep_until(arrival).await;
                receiver.deliver(packet);
            });
        }
        Ok(())
    }

    async fn open_stream(&self, to: SocketAddr) -> io::Result<MemoryStream> {
        let to = canonical(to);
        let OpenedLink { mut local, remote, source } = self.network.open_link(self.endpoint.addr, to).await;
        let hub = self.network.hub.lock();
        if hub.rejects(self.endpoint.addr, to) {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let source = if hub.proxies.contains_key(&to) { SocketAddr::new(to.ip(), source.port()) } else { source };
        let listener = hub.endpoints.get(&to);
        let is_accepted = listener.is_some_and(|listener| listener.backlog.try_send((remote, source)).is_ok());
        match hub.proxies.get(&to) {
            Some(idle_timeout) => local.close_when_idle(*idle_timeout),
            None if !is_accepted => return Err(io::ErrorKind::ConnectionRefused.into()),
            None => {}
        }
        Ok(local)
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
