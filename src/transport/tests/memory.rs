//! Tests of fault injection in the in-memory network.

use super::*;

fn pair() -> (MemoryNetwork, MemoryTransport, MemoryTransport) {
    let network = MemoryNetwork::new();
    let a = network.endpoint("10.0.0.1:7946".parse().unwrap());
    let b = network.endpoint("10.0.0.2:7946".parse().unwrap());
    (network, a, b)
}

/// Returns the number of packets queued at `to`. Sends a marker packet first, so that receiving never blocks.
async fn waiting(from: &MemoryTransport, to: &MemoryTransport) -> usize {
    from.try_send_packet(to.local_addr(), b"end").unwrap();
    let mut packets = Vec::new();
    with_timeout(to.recv_packets(&mut packets, usize::MAX)).await.unwrap();
    assert_eq!(&packets.pop().unwrap().bytes[..], b"end");
    packets.len()
}

#[tokio::test]
async fn a_partition_swallows_packets_both_ways_until_it_heals() {
    let (network, a, b) = pair();
    let c = network.endpoint("10.0.0.3:7946".parse().unwrap());
    network.partition(&[a.local_addr()], &[b.local_addr()]);
    a.try_send_packet(b.local_addr(), b"lost").unwrap();
    b.try_send_packet(a.local_addr(), b"lost").unwrap();
    c.try_send_packet(b.local_addr(), b"not lost").unwrap();
    network.heal();
    assert_eq!(waiting(&a, &b).await, 1);
    assert_eq!(waiting(&b, &a).await, 0);
}

#[tokio::test]
async fn down_address_neither_sends_nor_receives_even_after_heal() {
    let (network, a, b) = pair();
    network.set_down(b.local_addr(), true);
    network.heal();
    a.try_send_packet(b.local_addr(), b"lost").unwrap();
    b.try_send_packet(a.local_addr(), b"lost").unwrap();
    network.set_down(b.local_addr(), false);
    assert_eq!((waiting(&a, &b).await, waiting(&b, &a).await), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_connect_across_a_partition_hangs_until_its_deadline() {
    let (network, a, b) = pair();
    network.partition(&[a.local_addr()], &[b.local_addr()]);
    let start = Instant::now();
    let error = a.connect(b.local_addr(), start + Duration::from_secs(10)).await.err().unwrap();
    assert_eq!((error.kind(), start.elapsed().as_secs()), (ErrorKind::TimedOut, 10));
}

#[tokio::test(start_paused = true)]
async fn a_connect_succeeds_when_the_network_heals_before_its_deadline() {
    let (network, a, b) = pair();
    network.partition(&[a.local_addr()], &[b.local_addr()]);
    let connect = a.connect(b.local_addr(), test_deadline());
    let heal = async {
        tokio::task::yield_now().await;
        network.heal();
    };
    assert!(tokio::join!(connect, heal).0.is_ok());
}

#[tokio::test(start_paused = true)]
async fn an_open_stream_stalls_in_a_partition_and_goes_on_when_it_heals() {
    let (network, a, b) = pair();
    let (mut ours, mut theirs) = stream_pair(&a, &b).await;
    network.partition(&[a.local_addr()], &[b.local_addr()]);
    let stalled = write_all_deadline(&mut ours, b"x", Instant::now() + Duration::from_secs(1)).await;
    assert_eq!(stalled.unwrap_err().kind(), ErrorKind::TimedOut);
    let read = tokio::spawn(async move { theirs.read_u8().await });
    tokio::task::yield_now().await;
    network.heal();
    ours.write_u8(42).await.unwrap();
    assert_eq!(with_timeout(read).await.unwrap().unwrap(), 42);
}

#[tokio::test]
async fn packet_loss_matches_its_rate_and_is_deterministic_per_seed() {
    let mut counts = Vec::new();
    for seed in [1, 1, 2] {
        let (network, a, b) = pair();
        network.set_loss(0.3, seed);
        for _ in 0..1000 {
            a.try_send_packet(b.local_addr(), b"x").unwrap();
        }
        network.set_loss(0.0, seed);
        counts.push(waiting(&a, &b).await);
    }
    assert_eq!(counts[0], counts[1]);
    assert!(counts.iter().all(|count| (620..780).contains(count)), "{counts:?}");
}

#[tokio::test]
async fn a_receiver_that_falls_behind_loses_the_oldest_packets_and_counts_them() {
    let (_network, a, b) = pair();
    let too_many = PacketQueue::DEFAULT_CAPACITY + 3;
    for number in 0..too_many {
        a.try_send_packet(b.local_addr(), &number.to_be_bytes()).unwrap();
    }
    let mut packets = Vec::new();
    with_timeout(b.recv_packets(&mut packets, usize::MAX)).await.unwrap();
    assert_eq!(packets.len(), PacketQueue::DEFAULT_CAPACITY);
    assert_eq!(packets[0].bytes[..], 3_usize.to_be_bytes());
    assert_eq!(b.counters().snapshot().packets_dropped, 3);
}

#[tokio::test]
async fn a_port_that_was_asked_for_is_not_handed_out_again() {
    let network = MemoryNetwork::new();
    let asked = network.endpoint("10.0.0.1:49152".parse().unwrap());
    let any = network.endpoint("10.0.0.1:0".parse().unwrap());
    assert_ne!(any.local_addr(), asked.local_addr());
    assert_ne!(any.local_addr().port(), 0);
}

#[tokio::test]
async fn rebound_endpoint_replaces_the_old_one_and_survives_its_drop() {
    let (network, a, b) = pair();
    let mut waiting = a.connect(b.local_addr(), test_deadline()).await.unwrap();
    let again = network.endpoint(b.local_addr());
    assert_eq!(b.accept().await.err().unwrap().kind(), ErrorKind::NotConnected);
    assert!(is_hung_up(&mut waiting).await, "the pending connection is closed");
    drop(b);
    stream_pair(&a, &again).await;
}

#[tokio::test(start_paused = true)]
async fn a_rejecting_firewall_refuses_resets_and_drops_until_the_network_heals() {
    let (network, a, b) = pair();
    let (mut local, _remote) = stream_pair(&a, &b).await;
    network.reject(&[a.local_addr()], &[b.local_addr()]);
    let refused = b.connect(a.local_addr(), test_deadline()).await.err().unwrap();
    assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
    assert_eq!(local.read_u8().await.unwrap_err().kind(), ErrorKind::ConnectionReset);
    a.try_send_packet(b.local_addr(), b"lost").unwrap();
    network.heal();
    assert_eq!(waiting(&a, &b).await, 0);
    assert!(b.connect(a.local_addr(), test_deadline()).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_proxy_closes_idle_streams_and_accepts_connections_to_a_closed_endpoint() {
    let (network, a, b) = pair();
    network.set_proxy(b.local_addr(), Some(Duration::from_secs(5)));
    let (mut local, _remote) = stream_pair(&a, &b).await;
    let start = Instant::now();
    tokio::time::sleep(Duration::from_secs(3)).await;
    write_all_deadline(&mut local, b"x", test_deadline()).await.unwrap();
    assert_eq!(local.read(&mut [0]).await.unwrap(), 0);
    assert_eq!(start.elapsed().as_secs(), 8);
    b.close();
    let mut local = a.connect(b.local_addr(), test_deadline()).await.unwrap();
    assert_eq!(local.read(&mut [0]).await.unwrap(), 0);
    assert_eq!(start.elapsed().as_secs(), 8);
}
