//! The shared suite for all transports, and transport-specific tests.

#![allow(clippy::unwrap_used)]

mod memory;
mod reading;
mod sockets;
mod suite;

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, timeout};

use super::io::{ReadError, ReadLimits, feed_until, read_until, write_all_deadline};
use super::*;

/// Fails a test that hangs; never reached otherwise, so no test depends on its length.
pub(super) const TEST_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn with_timeout<T>(work: impl Future<Output = T>) -> T {
    timeout(TEST_TIMEOUT, work).await.expect("the operation timed out")
}

fn test_deadline() -> Instant {
    Instant::now() + TEST_TIMEOUT
}

/// A kind of network on which the suite runs.
trait Network {
    /// Opens a transport at `at`, or on a free local port if `at` is `None`.
    fn open(&self, at: Option<SocketAddr>, limits: Limits) -> Arc<dyn Transport>;

    fn open_any(&self) -> Arc<dyn Transport> {
        self.open(None, Limits::default())
    }
}

struct Sockets(IpAddr);

impl Network for Sockets {
    fn open(&self, at: Option<SocketAddr>, limits: Limits) -> Arc<dyn Transport> {
        let (ip, port) = at.map_or((self.0, 0), |at| (at.ip(), at.port()));
        Arc::new(NetTransport::bind(&[ip], port, limits).unwrap())
    }
}

/// TCP alone.
struct Connections(IpAddr);

impl Network for Connections {
    fn open(&self, at: Option<SocketAddr>, limits: Limits) -> Arc<dyn Transport> {
        let (ip, port) = at.map_or((self.0, 0), |at| (at.ip(), at.port()));
        let settings = TcpSettings { limits, max_packet: MAX_PACKET, ..TcpSettings::default() };
        Arc::new(TcpTransport::bind(&[ip], port, settings, Arc::new(TestFraming)).unwrap())
    }
}

/// A simple framing for tests. A packet is the byte `p`, the length of the sender's address, that address, the payload
/// and the sum of its bytes. A stream starts with the byte `s`.
pub(super) struct TestFraming;

impl Framing for TestFraming {
    fn carries(&self, first: u8) -> Carries {
        match first {
            b'p' => Carries::Packet,
            b's' => Carries::Stream,
            _ => Carries::Unknown,
        }
    }

    fn stream_byte(&self) -> u8 {
        b's'
    }

    fn frame_len(&self, packet: usize) -> usize {
        packet + 3 + 255
    }

    fn frame(&self, from: SocketAddr, packet: &[u8]) -> Vec<u8> {
        let from = from.to_string();
        [b"p", &[from.len() as u8][..], from.as_bytes(), packet, &[sum(packet)]].concat()
    }

    fn unframe(&self, connection: Bytes) -> Result<Unframed, FramingError> {
        let malformed = || FramingError::Malformed("cut".to_owned());
        let len = usize::from(*connection.get(1).ok_or_else(malformed)?);
        let from = connection.get(2..2 + len).and_then(|from| std::str::from_utf8(from).ok()?.parse().ok());
        let from = from.ok_or_else(malformed)?;
        let (sent, packet) = connection[2 + len..].split_last().ok_or_else(malformed)?;
        if *sent != sum(packet) {
            return Err(FramingError::Damaged);
        }
        Ok(Unframed { from, packet: connection.slice_ref(packet) })
    }
}

fn sum(bytes: &[u8]) -> u8 {
    bytes.iter().fold(1, |sum, byte| sum.wrapping_mul(3).wrapping_add(*byte))
}

impl Network for MemoryNetwork {
    fn open(&self, at: Option<SocketAddr>, limits: Limits) -> Arc<dyn Transport> {
        let any = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 0);
        Arc::new(self.endpoint_with(at.unwrap_or(any), limits))
    }
}

/// Receives until there are `count` packets.
pub(super) async fn receive(transport: &dyn Transport, count: usize) -> Vec<InboundPacket> {
    let mut packets = Vec::new();
    while packets.len() < count {
        with_timeout(transport.recv_packets(&mut packets, count)).await.unwrap();
    }
    packets
}

/// Opens a stream and accepts it.
async fn stream_pair(client: &dyn Transport, server: &dyn Transport) -> (Box<dyn Stream>, Box<dyn Stream>) {
    let ours = client.connect(server.local_addr(), test_deadline()).await.unwrap();
    let (theirs, _) = with_timeout(server.accept()).await.unwrap();
    (ours, theirs)
}

/// Whether the other side has closed this stream. Closing with unread bytes may also show as a reset.
async fn is_hung_up(stream: &mut Box<dyn Stream>) -> bool {
    match with_timeout(stream.read(&mut [0; 1])).await {
        Ok(read) => read == 0,
        Err(error) => error.kind() == ErrorKind::ConnectionReset,
    }
}

/// Generates a test for each suite function on each network.
macro_rules! run_suite {
    (everywhere: $($test:ident)*; with_datagrams: $($datagram_test:ident)*) => {
        run_suite! { $($test)* $($datagram_test)* }
        mod over_tcp_alone { $(
            #[tokio::test]
            async fn $test() {
                super::suite::$test(&super::Connections(super::Ipv4Addr::LOCALHOST.into())).await;
            }
        )* }
    };
    ($($test:ident)*) => {
        mod over_ipv4 { $(
            #[tokio::test]
            async fn $test() {
                super::suite::$test(&super::Sockets(super::Ipv4Addr::LOCALHOST.into())).await;
            }
        )* }
        mod over_ipv6 { $(
            #[tokio::test]
            async fn $test() {
                if super::has_ipv6() {
                    super::suite::$test(&super::Sockets(super::Ipv6Addr::LOCALHOST.into())).await;
                }
            }
        )* }
        mod in_memory { $(
            #[tokio::test]
            async fn $test() {
                super::suite::$test(&super::MemoryNetwork::new()).await;
            }
        )* }
    };
}

run_suite! {
    everywhere:
    packets_go_both_ways_and_say_where_they_come_from
    the_largest_datagram_arrives_whole_and_a_larger_one_is_refused
    streams_go_both_ways_and_end
    a_silent_peer_ends_the_read_at_the_first_byte_deadline
    a_peer_that_takes_nothing_ends_the_write_at_the_deadline
    a_port_where_nobody_listens_refuses_streams
    a_connect_whose_deadline_has_passed_times_out
    streams_over_the_total_limit_are_hung_up_on
    streams_over_the_limit_for_one_address_are_hung_up_on
    close_ends_every_call_that_waits_and_every_later_one
    the_same_port_can_be_opened_again_after_close
    a_dropped_receive_loses_no_packet;

    // Packets that each use their own connection can overtake each other.
    with_datagrams:
    packets_that_are_ready_come_in_batches_up_to_the_maximum
    packets_over_their_sources_rate_are_dropped_and_members_may_send_more
}

/// Returns whether the IPv6 loopback can be bound. If not, prints why the test is skipped.
fn has_ipv6() -> bool {
    let bound = std::net::UdpSocket::bind((Ipv6Addr::LOCALHOST, 0));
    if let Err(error) = &bound {
        println!("skipped: this host has no IPv6 loopback ({error})");
    }
    bound.is_ok()
}
