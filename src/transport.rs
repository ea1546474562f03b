//! Network transports for gossip: packets and streams between socket addresses.
//!
//! A [`Transport`] sends and receives datagrams, and opens and accepts byte streams, under one address. It does not
//! interpret the bytes. There are three implementations, which pass the same test suite:
//!
//! * [`NetTransport`]: UDP and TCP on the same port number.
//! * [`TcpTransport`]: TCP only, with one connection per packet, as used by Grafana's databases.
//! * [`MemoryTransport`]: an endpoint of a [`MemoryNetwork`], for tests with fault injection.
//!
//! Every resource that an untrusted peer can consume is bounded: streams and packets by [`Limits`], queued packets by
//! [`PacketQueue`], and bytes read from streams by [`io::ReadLimits`] and [`ByteBudget`].
//!
//! ```
//! use annulus::internal::transport::{Limits, NetTransport, Transport};
//!
//! # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
//! let ours = NetTransport::bind(&["127.0.0.1".parse().unwrap()], 0, Limits::default())?;
//! ours.try_send_packet(ours.local_addr(), b"to myself")?;
//! let mut packets = Vec::new();
//! ours.recv_packets(&mut packets, 64).await?;
//! assert_eq!(&packets[0].bytes[..], b"to myself");
//! # Ok::<(), Box<dyn std::error::Error>>(()) }).unwrap();
//! ```

mod allow_list;
mod close;
mod counters;
mod error;
mod framing;
pub mod io;
mod limits;
#[cfg(any(test, feature = "testing"))]
mod memory;
mod net;
#[cfg(feature = "messages")]
pub(crate) mod ports;
mod queue;
mod round_robin;
pub(crate) mod secure;
mod tcp;
mod tcp_only;
#[cfg(test)]
mod tests;
mod udp;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use annulus_core::backoff::Backoff;
use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;

pub use annulus_core::rate::Rate;

pub use futures_core::future::BoxFuture;

pub(crate) use allow_list::AllowList;
pub use counters::{CounterValues, Counters};
pub use error::{BindError, BindErrorKind, Protocol};
pub use framing::{Carries, Framing, FramingError, Unframed};
pub use limits::budget::{ByteBudget, BytePermit};
pub use limits::rate::{MemberAddresses, Rates};
#[cfg(any(test, feature = "testing"))]
pub use memory::{MemoryNetwork, MemoryTransport};
#[cfg(feature = "testing")]
pub(crate) use memory::{MemoryStream, OpenedLink};
pub use net::NetTransport;
pub use queue::PacketQueue;
pub use tcp_only::{TcpCounterValues, TcpSettings, TcpTransport};

/// The largest packet that every transport can send, in bytes. It is the maximum payload of an IPv4 UDP datagram:
/// 65,535 minus the UDP header (8) and the IP header (20).
pub const MAX_PACKET: usize = 65_507;

/// Backoff for a socket that keeps failing, to avoid a busy loop. The values are those of memberlist's accept loop.
const RETRY: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_secs(1));

/// Carries packets and streams between socket addresses.
///
/// Every method takes `&self`, so the receiving, accepting and sending tasks can share one transport in an `Arc`. All
/// async methods are cancel safe: dropping their future loses no packet and no stream.
pub trait Transport: Send + Sync + 'static {
    /// Returns the first bound address. If port 0 was requested, it contains the assigned port.
    fn local_addr(&self) -> SocketAddr;

    /// Sends one packet without blocking. An IPv4-mapped IPv6 destination is treated as IPv4.
    ///
    /// `Ok` means that the packet was sent or queued for sending. Delivery is not guaranteed.
    ///
    /// # Errors
    /// - `WouldBlock` if the send buffer is full. The packet is dropped and counted.
    /// - `InvalidInput` if the packet is longer than [`MAX_PACKET`], or than the configured maximum of a
    ///   [`TcpTransport`].
    /// - `NotConnected` after [`close`](Self::close).
    /// - `AddrNotAvailable` if no socket of the destination's address family is bound.
    /// - Any other error from the operating system.
    fn try_send_packet(&self, to: SocketAddr, bytes: &[u8]) -> std::io::Result<()>;

    /// Waits for at least one packet, then appends up to `max` available packets to `into`. A `max` of 0 counts as 1.
    ///
    /// Intended for a single receiving task. Socket errors are counted and retried internally, with backoff.
    ///
    /// # Errors
    /// Returns `NotConnected` only after [`close`](Self::close). Any other error means that the transport itself
    /// failed: the node retries, and gives up if the errors persist.
    fn recv_packets<'a>(&'a self, into: &'a mut Vec<InboundPacket>, max: usize) -> BoxFuture<'a, std::io::Result<()>>;

    /// Opens a stream to an address.
    ///
    /// # Errors
    /// Returns `TimedOut` at the deadline, `ConnectionRefused` if nothing listens at the address, `NotConnected` after
    /// [`close`](Self::close), or any other error from the operating system.
    fn connect(&self, to: SocketAddr, deadline: Instant) -> BoxFuture<'_, std::io::Result<Box<dyn Stream>>>;

    /// Waits for the next inbound stream and returns it with the peer's address.
    ///
    /// The stream counts against [`Limits`] until it is dropped. A stream that exceeds a limit is closed immediately
    /// and counted as refused. Listener errors are counted and retried internally, with a backoff that doubles from 5
    /// ms to 1 s.
    ///
    /// # Errors
    /// The same as for [`recv_packets`](Self::recv_packets).
    fn accept(&self) -> BoxFuture<'_, std::io::Result<(Box<dyn Stream>, SocketAddr)>>;

    /// Waits until every packet queued so far has been sent or has failed. Returns immediately if the transport has no
    /// send queue.
    fn flush(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Closes the transport. Pending and future calls return an error of kind `NotConnected`.
    ///
    /// The port is released as soon as the pending calls have returned. Open streams stay open.
    fn close(&self);

    /// Sets the IP addresses of the cluster members, which get higher rate limits than other sources (see [`Limits`]).
    /// A transport without rate limits can ignore this call.
    fn set_members(&self, members: &Arc<MemberAddresses>) {
        let _ = members;
    }

    /// Sets the function to call when traffic is dropped because of its source. Only the first call has an effect, and
    /// only on a transport that is restricted to some networks.
    fn report_outsiders(&self, report: ReportOutsider) {
        drop(report);
    }

    /// Returns the traffic counters.
    fn counters(&self) -> &Counters;

    /// Returns the additional counters of a TCP-only transport, or `None` for other transports.
    fn tcp_counters(&self) -> Option<TcpCounterValues> {
        None
    }
}

/// Receives the address of a peer outside the allowed networks.
pub type ReportOutsider = Box<dyn Fn(IpAddr) + Send + Sync>;

/// A bidirectional byte stream. Reads return EOF once the peer closes it.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + ?Sized> Stream for T {}

/// A received packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InboundPacket {
    /// The sender's address. It is not authenticated and can be forged.
    pub from: SocketAddr,
    /// The unmodified payload. May be empty.
    pub bytes: Bytes,
}

/// Limits on the resources that peers can consume through a transport.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Limits {
    /// Maximum number of open inbound streams. Default 128, the same as memberlist's limit on push/pulls.
    pub max_streams: usize,
    /// Maximum number of open inbound streams from one IP address. Default 16. Members that share an address get
    /// the sum of their limits.
    pub max_streams_per_ip: usize,
    /// Rate limits for inbound packets. Excess packets are dropped and counted. Default [`Rates::PACKETS`].
    pub packets: Rates,
    /// Rate limits for new inbound streams. Excess streams are closed and counted. Default [`Rates::STREAMS`].
    pub streams: Rates,
    /// Whether the rate limits and `max_streams_per_ip` apply to loopback addresses. Default false, because only this
    /// host can send from them and many nodes may share one. `max_streams` always applies.
    pub limit_loopback: bool,
    /// Requested receive buffer size of each UDP socket, in bytes. It is halved until the operating system accepts it.
    /// Default 2 MiB.
    pub receive_buffer: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_streams: 128,
            max_streams_per_ip: 16,
            packets: Rates::PACKETS,
            streams: Rates::STREAMS,
            limit_loopback: false,
            receive_buffer: 2 * 1024 * 1024,
        }
    }
}

/// Returns the error for a call on a closed transport.
fn closed_error() -> std::io::Error {
    std::io::Error::new(std::io::ErrorKind::NotConnected, "the transport is closed")
}

/// Rejects a packet that is too large for a datagram, before any system call.
fn check_packet_size(bytes: &[u8]) -> std::io::Result<()> {
    if bytes.len() > MAX_PACKET {
        let text = format!("a packet of {} bytes exceeds the datagram limit of {MAX_PACKET} bytes", bytes.len());
        return Err(std::io::Error::new(std::io::ErrorKind::InvalidInput, text));
    }
    Ok(())
}

/// Converts an IPv4-mapped IPv6 address to IPv4, so that it can be used with an IPv4 socket.
fn canonical(addr: SocketAddr) -> SocketAddr {
    match addr.ip().to_canonical() {
        ip if ip == addr.ip() => addr,
        ip => SocketAddr::new(ip, addr.port()),
    }
}
