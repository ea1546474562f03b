//! Tests confirmed writes that exceed a packet, under the default limits on peers.

use std::time::Duration;

use annulus::config::TransportKind;
use annulus::kv::LwwMap;
use annulus::node::Concern;
use annulus::testing::Cluster;
use annulus::{JSON_PREFIX, Node};
use annulus_testkit::cluster::fleet::{Fleet, WAIT_TIMEOUT};
use annulus_testkit::{metric_value, page};
use futures_util::future::join_all;
use serde_json::Value;

const WRITERS: usize = 64;

/// Lets each of the concurrent writers change its key `rounds` times. All three nodes must confirm every write.
async fn write(node: &Node, size: usize, rounds: usize, within: Duration) {
    let kv = node.kv::<LwwMap<Value>>(JSON_PREFIX);
    let writer = async |number: usize| {
        let key = format!("{size}-{number}");
        for round in 0..rounds {
            let change = |map: Option<LwwMap<Value>>| {
                let mut map = map.unwrap_or_default();
                map.insert(node.now(), "text", Value::from(format!("{round}{}", "x".repeat(size))));
                Ok(Some(map))
            };
            let written = kv.cas(&key, change).await.unwrap();
            let confirmed = node.confirm(&format!("{JSON_PREFIX}{key}"), &written, Concern::Nodes(3), within).await;
            assert!(confirmed.is_ok(), "{key}, round {round}: {confirmed:?}");
        }
    };
    join_all((0..WRITERS).map(writer)).await;
}

async fn assert_no_stream_was_refused(node: &Node) {
    let metrics = page(node, "/metrics").await.1;
    for reason in ["too_many", "too_many_from_address", "too_often"] {
        let refused = metric_value(&metrics, &format!("annulus_streams_refused_total{{reason=\"{reason}\"}}"));
        assert_eq!(refused, 0.0, "{}: {reason}", node.id());
    }
}

#[test]
fn concurrent_large_writes_are_confirmed_in_time() {
    let cluster = Cluster::new(3);
    cluster.delay(&[0], &[1, 2], Duration::from_millis(1));
    cluster.run(write(cluster.node(0), 2_000, 10, Duration::from_secs(1)));
    cluster.run(write(cluster.node(0), 100_000, 2, Duration::from_secs(1)));
    cluster.nodes().for_each(|node| cluster.run(assert_no_stream_was_refused(node)));
}

// Other systems have only one loopback address by default.
#[cfg(target_os = "linux")]
#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn concurrent_large_writes_exceed_no_limit_of_either_socket_transport() {
        for transport in [TransportKind::Udp, TransportKind::Tcp] {
            let fleet = Fleet::start(3, move |number, config| {
                config.memberlist.transport = transport;
                config.memberlist.limit_loopback = true;
                config.memberlist.bind_addr = vec![std::net::Ipv4Addr::new(127, 0, 1, number as u8).into()];
                // On a busy machine, a member must not be declared dead and so become an unknown peer.
                config.memberlist.suspicion_mult = Some(100);
            });
            let fleet = fleet.await;
            write(&fleet.nodes[0], 2_000, 10, WAIT_TIMEOUT).await;
            write(&fleet.nodes[0], 100_000, 2, WAIT_TIMEOUT).await;
            for node in &fleet.nodes {
                assert_no_stream_was_refused(node).await;
            }
            fleet.stop().await;
        }
    }
}
