//! Instances that are down, cut off or gone from the ring.

use annulus::sharding::MessageErrorKind::*;
use annulus::testing::{Cluster, MemoryBackend, RING};
use annulus::{Operation, key_hash};
use futures_util::future::join_all;

use super::replica::{AskId as _, Do, Fleet, Push, SECOND, builder, failure, reports};

/// Starts a fleet whose ring does not depend on the links between its nodes.
fn central_fleet(nodes: usize) -> (Cluster, Fleet) {
    Fleet::start(Cluster::builder(nodes).backend("central", MemoryBackend::default()))
}

#[test]
fn an_ask_to_a_crashed_or_unknown_instance_fails_at_once_until_it_returns() {
    let (mut cluster, fleet) = central_fleet(2);
    assert_eq!(failure(&cluster, fleet.ask(0, 9, Do::List)), (Unavailable, 0));
    cluster.run(fleet.ask(0, 1, Push(vec![1]))).unwrap();
    cluster.kill(1);
    for _ in 0..3 {
        cluster.advance(SECOND / 20);
        assert_eq!(failure(&cluster, fleet.ask(0, 1, Push(vec![2]))), (Unavailable, 0));
    }
    cluster.restart(1);
    cluster.advance(SECOND / 5);
    assert_eq!(cluster.run(fleet.ask(0, 1, Do::List)).unwrap(), "[1]");
}

#[test]
fn a_silent_instance_delays_only_the_first_asks() {
    for (is_paused, is_connected) in [(false, false), (false, true), (true, false), (true, true)] {
        let (cluster, fleet) = central_fleet(2);
        if is_connected {
            cluster.run(fleet.ask(0, 1, Do::List)).unwrap();
        }
        match is_paused {
            true => cluster.pause(1),
            false => cluster.cut(&[0], &[1]),
        }
        let first = if is_connected { (Timeout, 10) } else { (Unavailable, 5) };
        assert_eq!(failure(&cluster, fleet.ask(0, 1, Do::List)), first);
        // This outlasts the open connection, and several attempts to connect.
        for _ in 0..60 {
            cluster.advance(SECOND);
            let began = cluster.elapsed();
            assert_eq!(cluster.run(fleet.ask(0, 1, Push(vec![1]))).unwrap_err().kind(), Unavailable);
            assert_eq!(cluster.elapsed(), began);
        }

        cluster.heal();
        cluster.resume(1);
        cluster.advance(SECOND / 5);
        assert_eq!(cluster.run(fleet.ask(0, 1, Do::List)).unwrap(), "[]");
    }
}

#[test]
fn a_paused_replica_neither_holds_up_a_quorum_nor_fills_the_senders_memory() {
    let (cluster, fleet) = Fleet::start(Cluster::builder(3));
    let ring = cluster.node(0).ring(RING).unwrap();
    let replicas = fleet.handle(0);
    cluster.pause(2);
    let began = cluster.elapsed();
    let write = ring.batch(Operation::Write, &[key_hash("a")], |instance, _| replicas.ask(instance, Push(vec![1])));
    cluster.run(write).0.unwrap();
    assert!(cluster.elapsed() - began < SECOND);

    let large = (0..10).map(|_| fleet.ask(0, 2, Do::Repeat("x".repeat(1_000_000), 0)));
    let results = cluster.run(join_all(large));
    let queued = results.iter().filter(|result| result.as_ref().unwrap_err().kind() != Full).count();
    assert_eq!(queued, 5, "each request counts twice against 8 MiB");
}

#[test]
fn the_link_closes_when_its_instance_leaves_the_ring_or_its_handle_is_dropped() {
    let (cluster, fleet) = central_fleet(2);
    let traffic = || {
        let before = cluster.stream_bytes();
        cluster.advance(20 * SECOND);
        cluster.stream_bytes() - before
    };
    let gateway = cluster.run(async { builder(cluster.node(0)).start_gateway() }).unwrap();
    cluster.run(gateway.ask_id("node-1", Do::List)).unwrap();
    assert!(traffic() > 0, "an open link has pings");
    drop(gateway);
    cluster.advance(SECOND);
    assert_eq!(traffic(), 0);

    cluster.run(fleet.ask(0, 1, Do::List)).unwrap();
    cluster.pause(1);
    let waiting = cluster.spawn(0, fleet.ask(0, 1, Do::List));
    cluster.advance(SECOND);
    assert!(cluster.run(cluster.node(0).ring(RING).unwrap().forget("node-1")).unwrap());
    let (kind, seconds) = failure(&cluster, async { waiting.await.unwrap() });
    assert!(kind == Interrupted && seconds < 2);
    assert_eq!(traffic(), 0);
    assert!(cluster.run(fleet.ask(0, 1, Do::List)).unwrap_err().to_string().contains("not in the ring"));
}

#[test]
fn an_instance_that_returns_at_another_address_is_reached_although_its_old_machine_is_silent() {
    let cluster = Cluster::builder(2).backend("central", MemoryBackend::default());
    let (mut cluster, fleet) = Fleet::start(cluster.configure(|number, config| {
        config.node.id = format!("node-{}", number.min(1));
    }));
    cluster.run(fleet.ask(0, 1, Push(vec![1]))).unwrap();
    cluster.pause(1);
    let successor = cluster.add();
    cluster.advance(3 * SECOND);
    cluster.run(fleet.ask(0, 1, Push(vec![2]))).unwrap();
    assert_eq!([fleet.handled(1), fleet.handled(successor)], [[1], [2]]);
}

#[test]
fn a_blocked_port_is_reported_and_a_crash_is_not() {
    let (mut cluster, fleet) = central_fleet(3);
    cluster.block_message_ports(1, true);
    cluster.kill(2);
    for _ in 0..15 {
        for to in [1, 2] {
            assert_eq!(cluster.run(fleet.ask(0, to, Do::List)).unwrap_err().kind(), Unavailable);
        }
        cluster.advance(10 * SECOND);
    }
    let reported = reports(&cluster, 0);
    assert!(matches!(&reported[..], [text] if text.contains("instance node-1, port 80")), "{reported:?}");

    cluster.block_message_ports(1, false);
    cluster.advance(6 * SECOND);
    assert_eq!(reports(&cluster, 0), [""; 0]);
    cluster.run(fleet.ask(0, 1, Do::List)).unwrap();
}
