//! Checks that a node names its own network while that loses packets, and no longer, in virtual time.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use annulus::internal::transport::MemoryNetwork;
use annulus::kv::LwwMap;
use annulus::testing::Cluster;
use annulus::{JSON_PREFIX, Node};
use annulus_testkit::checks::problems::problem;
use annulus_testkit::faults::lossy::LossyTransport;
use serde_json::{Value, json};

const SECOND: Duration = Duration::from_secs(1);

const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts three nodes. The last one loses the packets and the streams that exceed these limits.
fn cluster(largest_packet: &Arc<AtomicUsize>, largest_stream: &Arc<AtomicUsize>) -> Cluster {
    let network = MemoryNetwork::new();
    let largest_packet = largest_packet.clone();
    let largest_stream = largest_stream.clone();
    let builder = Cluster::builder(3).build_with(move |number, builder| {
        let transport = LossyTransport::new(network.endpoint(Cluster::gossip_address(number)));
        if number != 2 {
            return builder.transport(Arc::new(transport));
        }
        let largest = largest_packet.clone();
        let transport = transport.with_inbound_filter(move |packet| packet.len() <= largest.load(Ordering::Relaxed));
        builder.transport(Arc::new(transport.with_stream_limit(largest_stream.clone())))
    });
    builder.configure(|_, config| config.rings[0].num_tokens = 512).start()
}

fn unlimited() -> Arc<AtomicUsize> {
    Arc::new(AtomicUsize::new(usize::MAX))
}

fn reports_loss(node: &Node) -> bool {
    problem(node, "broadcasts_lost").is_some()
}

#[test]
fn lost_broadcasts_are_forgotten_in_a_fleet_that_sends_only_heartbeats() {
    for (limit, lingers) in [(0, 20 * SECOND), (200, HEARTBEAT_TIMEOUT + 20 * SECOND)] {
        let largest = unlimited();
        let cluster = cluster(&largest, &unlimited());
        let writer = cluster.node(0);
        for _ in 0..2 {
            largest.store(limit, Ordering::Relaxed);
            cluster.until("the loss is reported", || {
                let now = writer.now();
                let mut map = LwwMap::new();
                let noise = Vec::from_iter((1..200).map(|factor| now.unix_millis() % 9973 * factor));
                map.insert(now, "entry", json!(noise));
                let values = writer.kv::<LwwMap<Value>>(JSON_PREFIX);
                cluster.run(values.cas(&format!("key-{}", now.unix_secs()), |_| Ok(Some(map.clone())))).unwrap();
                cluster.advance(8 * SECOND);
                reports_loss(cluster.node(2))
            });
            largest.store(usize::MAX, Ordering::Relaxed);
            cluster.advance(lingers);
            assert!(!reports_loss(cluster.node(2)), "packets of up to {limit} bytes");
        }
    }
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn a_node_behind_a_small_mtu_names_it_and_does_not_advise_forgetting_a_newcomer() {
        let largest = unlimited();
        let mut cluster = cluster(&largest, &largest);
        for _ in 0..2 {
            largest.store(1300, Ordering::Relaxed);
            cluster.add();
            let node = cluster.node(2);
            cluster.advance(45 * SECOND);
            for _ in 0..20 {
                let problems = node.problems();
                assert!(problem(node, "broadcasts_lost").is_some_and(|lost| lost.text.contains("MTU")), "{problems:?}");
                assert!(problems.iter().all(|problem| !problem.text.contains("forget")), "{problems:?}");
                for other in cluster.nodes().filter(|other| other.id() != node.id()) {
                    assert_eq!(problem(other, "broadcasts_lost"), None, "{}", other.id());
                }
                cluster.advance(5 * SECOND);
            }
            largest.store(usize::MAX, Ordering::Relaxed);
            cluster.advance(30 * SECOND);
            assert!(cluster.nodes().all(|node| node.problems().is_empty()), "{:?}", node.problems());
        }
    }
}
