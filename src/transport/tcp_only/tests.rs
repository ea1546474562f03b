#![allow(clippy::unwrap_used)]

use std::io::ErrorKind;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::*;
use crate::transport::secure::Refusal;
use crate::transport::tests::{TEST_TIMEOUT, TestFraming, receive, with_timeout};

fn bind(settings: TcpSettings) -> TcpTransport {
    TcpTransport::bind(&[Ipv4Addr::LOCALHOST.into()], 0, settings, Arc::new(TestFraming)).unwrap()
}

/// Sends `bytes` over a new connection, closes the sending side, and waits until the peer closes too.
async fn send_raw(to: &TcpTransport, bytes: &[u8]) {
    let mut stream = TcpStream::connect(to.local_addr()).await.unwrap();
    // The other side may hang up before it has read everything.
    let _ = stream.write_all(bytes).await;
    let _ = stream.shutdown().await;
    let _ = with_timeout(stream.read_to_end(&mut Vec::new())).await;
}

/// Yields to other tasks until `condition` is true.
async fn until(condition: impl Fn() -> bool) {
    with_timeout(async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
}

fn sent(packet: &[u8]) -> Vec<u8> {
    TestFraming.frame("10.1.2.3:7946".parse().unwrap(), packet)
}

#[tokio::test]
async fn packet_source_is_the_senders_advertised_address() {
    let a = bind(TcpSettings::default());
    let b = bind(TcpSettings::default());
    a.advertise("10.9.8.7:6543".parse().unwrap());
    a.try_send_packet(b.local_addr(), b"ping").unwrap();
    let got = receive(&b, 1).await;
    assert_eq!((got[0].from.to_string().as_str(), &got[0].bytes[..]), ("10.9.8.7:6543", &b"ping"[..]));
    with_timeout(a.flush()).await;
    let tcp = (a.tcp_counters().unwrap(), b.tcp_counters().unwrap());
    let framed = TestFraming.frame(got[0].from, b"ping").len() as u64;
    assert_eq!((tcp.0.sent_bytes, tcp.1.received_bytes), (framed, framed));
}

#[tokio::test]
async fn every_packet_arrives_also_when_many_are_sent_at_once() {
    let a = bind(TcpSettings::default());
    let b = bind(TcpSettings::default());
    for number in 0..20_u8 {
        a.try_send_packet(b.local_addr(), &[number]).unwrap();
    }
    let mut numbers: Vec<u8> = receive(&b, 20).await.iter().map(|packet| packet.bytes[0]).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, (0..20).collect::<Vec<u8>>());
    with_timeout(a.flush()).await;
    assert_eq!(a.counters().snapshot().packets_out, 20);
}

#[tokio::test]
async fn a_damaged_packet_is_dropped_and_counted() {
    let transport = bind(TcpSettings::default());
    let mut damaged = sent(b"hello");
    let at = damaged.len() - 2;
    damaged[at] ^= 1;
    send_raw(&transport, &damaged).await;
    send_raw(&transport, b"p").await;
    send_raw(&transport, &sent(b"whole")).await;
    assert_eq!(&receive(&transport, 1).await[0].bytes[..], b"whole");
    let tcp = transport.tcp_counters().unwrap();
    assert_eq!((tcp.packets_received_errors, tcp.packets_damaged, tcp.unknown_connections), (2, 1, 0));
    assert_eq!(transport.counters().snapshot().packets_in, 1);
}

#[tokio::test]
async fn unknown_connection_type_is_closed_and_a_port_probe_is_not_an_error() {
    let transport = bind(TcpSettings::default());
    send_raw(&transport, b"GET / HTTP/1.1\r\n\r\n").await;
    send_raw(&transport, b"").await;
    let tcp = transport.tcp_counters().unwrap();
    assert_eq!((tcp.unknown_connections, tcp.packets_received_errors), (1, 0));
}

#[tokio::test]
async fn a_packet_over_the_largest_size_is_neither_sent_nor_received() {
    let settings = TcpSettings { max_packet: 1000, ..TcpSettings::default() };
    let (a, b) = (bind(TcpSettings::default()), bind(settings));
    assert_eq!(b.try_send_packet(a.local_addr(), &[7; 1001]).unwrap_err().kind(), ErrorKind::InvalidInput);
    a.try_send_packet(b.local_addr(), &[7; 1001]).unwrap();
    a.try_send_packet(b.local_addr(), &[7; 100_000]).unwrap();
    with_timeout(a.flush()).await;
    until(|| b.tcp_counters().unwrap().packets_received_errors == 2).await;
    a.try_send_packet(b.local_addr(), &[7; 1000]).unwrap();
    assert_eq!(receive(&b, 1).await[0].bytes.len(), 1000);
}

#[tokio::test]
async fn silent_or_unfinished_connections_time_out() {
    let transport = bind(TcpSettings::default());
    let mut silent = TcpStream::connect(transport.local_addr()).await.unwrap();
    let mut endless = TcpStream::connect(transport.local_addr()).await.unwrap();
    let bytes = sent(b"no end");
    endless.write_all(&bytes).await.unwrap();
    until(|| transport.tcp_counters().unwrap().received_bytes == bytes.len() as u64).await;
    // Only timers remain, so pause the clock and let it auto-advance.
    tokio::time::pause();
    for stream in [&mut silent, &mut endless] {
        assert_eq!(stream.read(&mut [0; 1]).await.unwrap_or(0), 0);
    }
    let tcp = transport.tcp_counters().unwrap();
    assert_eq!((tcp.unknown_connections, tcp.packets_received_errors), (1, 1));
}

#[tokio::test]
async fn peers_that_hang_do_not_keep_packets_from_the_others() {
    // Simulate an unreachable host with a listener that never accepts and has a full backlog.
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into()).unwrap();
    socket.listen(0).unwrap();
    let hole = socket.local_addr().unwrap().as_socket().unwrap();
    let mut fillers = Vec::new();
    while let Ok(stream) = timeout(Duration::from_millis(200), TcpStream::connect(hole)).await {
        fillers.push(stream.unwrap());
    }
    let settings = TcpSettings { writers: 4, dial_timeout: TEST_TIMEOUT, ..TcpSettings::default() };
    let (a, b) = (bind(settings), bind(TcpSettings::default()));
    for _ in 0..300 {
        a.try_send_packet(hole, b"into the void").unwrap();
    }
    for _ in 0..10 {
        a.try_send_packet(b.local_addr(), b"probe").unwrap();
    }
    receive(&b, 10).await;
    assert!(a.counters().snapshot().packets_dropped > 0, "the queue for the hung peer is bounded");
}

#[tokio::test]
async fn a_packets_connection_is_reset_so_that_the_senders_port_is_free() {
    let transport = bind(TcpSettings::default());
    let mut stream = TcpStream::connect(transport.local_addr()).await.unwrap();
    stream.write_all(&sent(b"whole")).await.unwrap();
    stream.shutdown().await.unwrap();
    assert_eq!(&receive(&transport, 1).await[0].bytes[..], b"whole");
    assert_eq!(with_timeout(stream.read_u8()).await.unwrap_err().kind(), ErrorKind::ConnectionReset);
}

#[tokio::test]
async fn a_backlog_of_complete_packets_exceeds_no_limit() {
    let mut settings = TcpSettings::default();
    settings.limits.limit_loopback = true;
    settings.limits.max_streams_per_ip = 16;
    let transport = bind(settings);
    // Blocking calls keep the transport from accepting meanwhile.
    for _ in 0..100 {
        let mut stream = std::net::TcpStream::connect(transport.local_addr()).unwrap();
        std::io::Write::write_all(&mut stream, &sent(b"x")).unwrap();
    }
    receive(&transport, 100).await;
}

#[tokio::test]
async fn packets_to_a_closed_port_are_counted_as_failed() {
    let a = bind(TcpSettings::default());
    let gone = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = gone.local_addr().unwrap();
    drop(gone);
    a.try_send_packet(addr, b"x").unwrap();
    with_timeout(a.flush()).await;
    assert_eq!(a.tcp_counters().unwrap().packets_sent_errors, 1);
    assert_eq!(a.counters().snapshot().packets_out, 0);
}

/// Makes the peer hang up during a given number of initial handshakes.
struct HangsUp {
    times: usize,
    dialed: AtomicUsize,
}

impl Secure for HangsUp {
    fn dialed(&self, _: SocketAddr, stream: Box<dyn Stream>, _: Instant) -> BoxFuture<'_, io::Result<Dialed>> {
        let hangs_up = self.dialed.fetch_add(1, Ordering::Relaxed) < self.times;
        Box::pin(async move {
            if hangs_up {
                return Err(Refusal("it hung up".to_owned()).silent_close());
            }
            Ok(Dialed { stream, settled: true })
        })
    }

    fn accepted(
        &self,
        _: SocketAddr,
        _: u8,
        stream: Box<dyn Stream>,
        _: Instant,
    ) -> BoxFuture<'_, io::Result<Box<dyn Stream>>> {
        Box::pin(async move { Ok(stream) })
    }
}

#[tokio::test]
async fn handshake_disconnect_is_retried_once_without_dropping_queued_packets() {
    let b = bind(TcpSettings::default());
    let hanging_up = |times| {
        let secure = Arc::new(HangsUp { times, dialed: AtomicUsize::new(0) });
        let bound = TcpTransport::bind_secured(
            &[Ipv4Addr::LOCALHOST.into()],
            0,
            TcpSettings::default(),
            Arc::new(TestFraming),
            Some(secure.clone()),
            None,
        );
        (bound.unwrap(), secure)
    };
    let (a, secure) = hanging_up(1);
    for number in 0..20_u8 {
        a.try_send_packet(b.local_addr(), &[number]).unwrap();
    }
    receive(&b, 20).await;
    with_timeout(a.flush()).await;
    assert_eq!((secure.dialed.load(Ordering::Relaxed), a.tcp_counters().unwrap().packets_sent_errors), (21, 0));

    let (a, secure) = hanging_up(usize::MAX);
    a.try_send_packet(b.local_addr(), b"x").unwrap();
    with_timeout(a.flush()).await;
    assert_eq!((secure.dialed.load(Ordering::Relaxed), a.tcp_counters().unwrap().packets_sent_errors), (2, 1));
}

#[tokio::test]
async fn close_disconnects_streams_not_yet_accepted() {
    let a = bind(TcpSettings::default());
    let b = bind(TcpSettings::default());
    let mut stream = a.connect(b.local_addr(), Instant::now() + TEST_TIMEOUT).await.unwrap();
    until(|| b.counters().snapshot().streams_in == 1).await;
    b.close();
    assert_eq!(with_timeout(stream.read(&mut [0; 1])).await.unwrap_or(0), 0);
}
