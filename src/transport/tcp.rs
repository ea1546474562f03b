//! The stream half of [`NetTransport`](super::NetTransport): TCP listeners and connects.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use socket2::{Domain, Socket, Type};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::Instant;

use super::counters::{Counters, add};
use super::io::connect_by;
use super::limits::accepted::Accepted;
use super::limits::budget::StreamBudget;
use super::round_robin::{any, rotated};
use super::{RETRY, Stream, canonical};

/// Maximum number of established connections that the operating system queues for `accept`.
const BACKLOG: i32 = 1024;

/// One listener for each bound address.
#[derive(Debug)]
pub(super) struct TcpListeners {
    listeners: Vec<TcpListener>,
    pub(super) budget: Arc<StreamBudget>,
    /// The listener that the next accept polls first, so that a flood on one listener does not starve the others.
    turn: AtomicUsize,
}

/// Creates a listener bound to `addr`.
pub(super) fn open(addr: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(addr), Type::STREAM, Some(socket2::Protocol::TCP))?;
    if addr.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    // `SO_REUSEADDR` lets a restarted node listen while old connections are in TIME_WAIT. Windows does not need the
    // option for that, and there it would let other processes take over the port.
    #[cfg(not(windows))]
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&addr.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// Returns the address from which a transport that listens on `bound` connects to `to`, or `None` to let the operating
/// system choose. Peers know the node by a bound address, and apply their allowed networks and rate limits to it.
fn source(bound: &[SocketAddr], to: IpAddr) -> Option<IpAddr> {
    let ips = bound.iter().map(SocketAddr::ip);
    // A loopback address has no route to other hosts.
    let mut usable = ips.filter(|ip| ip.is_ipv4() == to.is_ipv4() && (to.is_loopback() || !ip.is_loopback()));
    // Of several addresses, only the routing table knows which one the peer can reply to.
    let only = usable.next().filter(|_| usable.next().is_none());
    only.filter(|ip| !ip.is_unspecified() && *ip != Ipv4Addr::LOCALHOST)
}

async fn dial(bound: &[SocketAddr], to: SocketAddr) -> io::Result<TcpStream> {
    let Some(source) = source(bound, to.ip()) else { return TcpStream::connect(to).await };
    let socket = if to.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    match socket.bind(SocketAddr::new(source, 0)) {
        // A bound socket needs a port of its own, whereas unbound ones share a port between destinations.
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => TcpStream::connect(to).await,
        Err(error) => Err(error),
        Ok(()) => socket.connect(to).await,
    }
}

/// Connects to `to` from one of the `bound` addresses, failing at the deadline.
pub(super) async fn connect(bound: &[SocketAddr], to: SocketAddr, deadline: Instant) -> io::Result<TcpStream> {
    let stream = connect_by(deadline, dial(bound, canonical(to))).await?;
    // Reject a socket that is connected to itself. TCP allows this when the peer is a dead process on this host and the
    // operating system picks that peer's port as the local port.
    if stream.local_addr()? == stream.peer_addr()? {
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    stream.set_nodelay(true)?;
    Ok(stream)
}

impl TcpListeners {
    pub(super) fn new(listeners: Vec<TcpListener>, budget: Arc<StreamBudget>) -> Self {
        Self { listeners, budget, turn: AtomicUsize::new(0) }
    }

    /// Waits for the next stream that is within the limits.
    pub(super) async fn accept(&self, counters: &Counters) -> (Box<dyn Stream>, SocketAddr) {
        let mut backoff = RETRY;
        loop {
            tokio::task::coop::consume_budget().await;
            let start = self.turn.fetch_add(1, Ordering::Relaxed);
            let accepts = rotated(&self.listeners, start).map(TcpListener::accept);
            match any(accepts).await {
                Ok((stream, from)) => {
                    if let Some(stream) = self.admit(stream, from, counters) {
                        add(&counters.streams_in, 1);
                        return (Box::new(stream), from);
                    }
                }
                Err(error) => {
                    add(&counters.stream_errors, 1);
                    // A peer that gave up while queued affects only that connection. Other errors, such as a lack of
                    // file descriptors or memory, persist and need a backoff.
                    if !is_peer_error(&error) {
                        tokio::time::sleep(backoff.next_delay()).await;
                    }
                }
            }
        }
    }

    /// Polls all listeners for a connection. Only one task may call this. Apply the limits with [`Self::admit`].
    pub(super) fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<(TcpStream, SocketAddr)>> {
        let start = self.turn.fetch_add(1, Ordering::Relaxed);
        for listener in rotated(&self.listeners, start) {
            if let Poll::Ready(accepted) = listener.poll_accept(cx) {
                return Poll::Ready(accepted);
            }
        }
        Poll::Pending
    }

    /// Reserves a slot for a connection. If a limit is reached, closes the connection and counts it as refused.
    pub(super) fn admit(
        &self,
        stream: TcpStream,
        from: SocketAddr,
        counters: &Counters,
    ) -> Option<Accepted<TcpStream>> {
        let permit = match self.budget.try_take(from.ip()) {
            Ok(permit) => permit,
            Err(why) => {
                counters.stream_refused(why);
                return None;
            }
        };
        // A failure only affects latency, so the stream is still accepted.
        let _ = stream.set_nodelay(true);
        Some(Accepted::new(stream, permit))
    }
}

pub(super) fn is_peer_error(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset | io::ErrorKind::ConnectionRefused
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_stream_leaves_from_the_only_bound_address_that_can_reach_the_peer() {
        let of = |bound: &[&str], to: &str| {
            let bound: Vec<SocketAddr> = bound.iter().map(|ip| SocketAddr::new(ip.parse().unwrap(), 7946)).collect();
            source(&bound, to.parse().unwrap()).map(|ip| ip.to_string())
        };
        assert_eq!(of(&["127.0.0.2", "fd00::1", "10.0.0.1"], "10.0.0.2").unwrap(), "10.0.0.1");
        assert_eq!(of(&["10.0.0.1", "fd00::1"], "fd00::2").unwrap(), "fd00::1");
        assert_eq!(of(&["127.0.0.2"], "127.0.0.3").unwrap(), "127.0.0.2");
        assert_eq!(of(&["127.0.0.2"], "10.0.0.2"), None);
        assert_eq!(of(&["10.0.0.1", "192.168.1.1"], "192.168.1.2"), None);
        assert_eq!(of(&["0.0.0.0"], "10.0.0.2"), None);
    }
}
