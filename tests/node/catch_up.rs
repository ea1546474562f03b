//! Checks that nodes in gossip get all values before they serve them, and keep getting them without packets.

use std::convert::Infallible;
use std::time::Duration;

use annulus::config::{ByteSize, Config, StoreName};
use annulus::kv::{Kv, LwwMap};
use annulus::node::{Fault, NotReady};
use annulus::testing::{Cluster, ClusterBuilder, MemoryBackend, RING};
use annulus::{Node, Operation};
use futures_util::StreamExt as _;

type Map = LwwMap<u32>;

const PREFIX: &str = "limits/";
const KEYS: usize = 100;
const LAST_KEY: &str = "099";
const SECOND: Duration = Duration::from_secs(1);

fn values(node: &Node) -> Kv<Map> {
    node.kv(PREFIX)
}

/// Returns a cluster in which a page holds one key.
fn small_pages(nodes: usize) -> ClusterBuilder {
    Cluster::builder(nodes).configure(|_, config| {
        config.memberlist.page_size = ByteSize(64);
        config.rings[0].min_ready_duration = Duration::ZERO;
        config.rings[0].num_tokens = 4;
    })
}

/// Starts a cluster whose nodes have `KEYS` values. Without comparisons by packet, a new node gets them only in pages.
fn filled(builder: ClusterBuilder) -> Cluster {
    let builder = builder.configure(|_, config| config.memberlist.compact_gossip = false);
    let cluster = builder.build_with(|_, builder| builder.values::<Map>(PREFIX)).start();
    fill(&cluster, 0);
    // Recent writes are broadcast again when the first peer joins.
    cluster.advance(90 * SECOND);
    cluster
}

fn fill(cluster: &Cluster, number: usize) {
    let node = cluster.node(number);
    for key in 0..KEYS {
        let change = |map: &mut Map| {
            map.insert(node.now(), "burst", 1);
            map.insert(node.now(), "rate", 2);
            Ok::<_, Infallible>(())
        };
        cluster.run(values(node).update(&format!("{key:03}"), change)).unwrap();
    }
}

fn count(cluster: &Cluster, number: usize) -> usize {
    cluster.run(values(cluster.node(number)).list()).unwrap().len()
}

/// Adds a node whose catch-up takes about forty seconds, which exceeds every timeout.
fn add_distant(cluster: &mut Cluster) -> usize {
    let number = cluster.nodes().count();
    cluster.delay(&[number], &Vec::from_iter(0..number), SECOND / 10);
    cluster.add()
}

fn problem(cluster: &Cluster, number: usize, code: &str) -> Option<String> {
    let problems = cluster.run(async { cluster.node(number).problems() });
    problems.into_iter().find(|problem| problem.code == code).map(|problem| problem.text)
}

fn healthy(node: &Node) -> usize {
    node.ring(RING).unwrap().snapshot().healthy_count(Operation::WriteNoExtend)
}

fn mirrored(builder: ClusterBuilder, stores: [&'static str; 2]) -> ClusterBuilder {
    builder.backend("central", MemoryBackend::default()).configure(move |_, config: &mut Config| {
        let [primary, secondary] = stores.map(|name| name.parse::<StoreName>().unwrap());
        config.kv.set_multi(primary, secondary);
        config.kv.multi.mirror_enabled = true;
    })
}

#[test]
fn a_type_that_is_registered_after_the_start_is_read_in_full() {
    let cluster = small_pages(3).start();
    fill(&cluster, 0);
    cluster.advance(90 * SECOND);
    assert_eq!(count(&cluster, 1), KEYS);
}

#[test]
fn a_node_with_smaller_limits_says_so_and_fails_reads_until_the_wait_is_skipped() {
    let limit = |number, config: &mut Config| config.memberlist.max_keys = if number == 2 { 50 } else { 1000 };
    let mut cluster = filled(small_pages(2).configure(limit));
    let number = cluster.add();
    let node = cluster.node(number);
    let error = cluster.run(values(node).get(LAST_KEY)).unwrap_err();
    assert!(error.to_string().contains("memberlist.max_keys (50)"), "{error}");
    cluster.complete();
    assert!(node.ready().is_err() && problem(&cluster, number, "catch_up_stalled").is_some());

    cluster.run(node.skip_catch_up());
    assert_eq!(node.ready(), Ok(()));
    assert_eq!(problem(&cluster, number, "catch_up_stalled"), None);
    assert!(cluster.run(values(node).get(LAST_KEY)).unwrap().is_none());
}

#[test]
fn waiting_operations_end_when_the_node_stops() {
    let mut cluster = filled(small_pages(1));
    let number = add_distant(&mut cluster);
    let node = cluster.node(number);
    let values = values(node);
    let mut watch = values.watch_prefix();
    let (read, watched, ()) = cluster.run(async { tokio::join!(values.get(LAST_KEY), watch.next(), node.stop()) });
    assert!(read.is_err() && watched.is_none());
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn operations_and_readiness_wait_for_the_values_but_the_ring_does_not() {
        for builder in [small_pages(2), mirrored(small_pages(2), ["memberlist", "central"])] {
            let mut cluster = filled(builder);
            let number = add_distant(&mut cluster);
            let node = cluster.node(number).clone();
            let operations = cluster.spawn(number, async move {
                let values = values(&node);
                let mut watch = values.watch_key("098");
                let remove = |map: &mut Map| map.remove(node.now(), "burst").map(drop).ok_or("the entry is absent");
                let (read, watched, listed, removed) =
                    tokio::join!(values.get("097"), watch.next(), values.list(), values.update(LAST_KEY, remove));
                assert!(read.unwrap().is_some() && watched.unwrap().is_some());
                assert_eq!(listed.unwrap().len(), KEYS);
                removed.unwrap();
            });

            cluster.advance(10 * SECOND);
            let node = cluster.node(number);
            assert!(cluster.nodes().all(|node| healthy(node) == 3));
            let reasons = node.ready().unwrap_err();
            assert!(matches!(&reasons[..], [NotReady::CatchingUp { .. }]), "{reasons:?}");
            let summary = cluster.run(async { node.verdict() }).summary;
            assert!(summary.contains(" of 100 keys from node-"), "{summary}");

            node.drill("gossip", Fault::Panic).unwrap();
            cluster.run(operations).unwrap();
            assert_eq!(node.ready(), Ok(()));
            cluster.advance(5 * SECOND);
            let map = cluster.run(values(cluster.node(0)).get(LAST_KEY)).unwrap().unwrap();
            assert_eq!(map.iter().collect::<Vec<_>>(), [("rate", &2)]);
        }
    }

    #[test]
    fn a_node_whose_primary_is_central_is_ready_while_gossip_catches_up() {
        let mut cluster = filled(mirrored(small_pages(2), ["central", "memberlist"]));
        let number = add_distant(&mut cluster);
        cluster.advance(10 * SECOND);
        assert_eq!(cluster.node(number).ready(), Ok(()));
        assert_eq!(count(&cluster, number), KEYS);
    }

    #[test]
    fn mirrored_heartbeats_do_not_queue_behind_values_while_gossip_is_stalled() {
        let builder = mirrored(small_pages(2), ["memberlist", "central"]).configure(|number, config| {
            if number == 2 {
                config
                    .kv
                    .set_multi("central".parse::<StoreName>().unwrap(), "memberlist".parse::<StoreName>().unwrap());
                config.memberlist.max_bytes = ByteSize(2000);
            }
        });
        let mut cluster = filled(builder);
        let number = cluster.add();
        cluster.until("the catch-up stalls", || problem(&cluster, number, "catch_up_stalled").is_some());
        cluster.complete();

        fill(&cluster, number);
        cluster.advance(120 * SECOND);
        assert_eq!(healthy(cluster.node(0)), 3);
    }

    #[test]
    fn an_encrypted_cluster_with_a_label_keeps_its_values_through_a_rolling_restart() {
        let mut cluster = filled(small_pages(3).configure(|_, config| {
            config.memberlist.cluster_label = "blue".to_owned();
            config.memberlist.encryption_keys = vec!["AAECAwQFBgcICQoLDA0ODw==".into()];
        }));
        for number in 0..3 {
            cluster.kill(number);
            cluster.restart(number);
            cluster.until("the node is ready", || cluster.node(number).ready().is_ok());
        }
        assert_eq!([0, 1, 2].map(|number| count(&cluster, number)), [KEYS; 3]);
    }

    #[test]
    fn a_node_that_receives_no_packets_gets_heartbeats_and_values() {
        for compact in [true, false] {
            let builder = small_pages(4).configure(move |_, config| config.memberlist.compact_gossip = compact);
            let cluster = builder.build_with(|_, builder| builder.values::<Map>(PREFIX)).start();
            cluster.block_packets(3, true);
            fill(&cluster, 0);
            for _ in 0..180 {
                cluster.advance(SECOND);
                assert_eq!(healthy(cluster.node(3)), 4, "at {:?}", cluster.elapsed());
            }
            assert_eq!(count(&cluster, 3), KEYS);
        }
    }

    #[test]
    fn a_node_that_receives_no_heartbeats_forgets_no_instance() {
        let builder = small_pages(3).configure(|_, config| {
            // Without comparisons and push/pull, nothing repairs the ring.
            config.memberlist.compact_gossip = false;
            config.memberlist.pull_push_interval = Some(Duration::ZERO);
            config.rings[0].auto_forget_unhealthy_periods = 2;
        });
        let cluster = builder.start();
        cluster.block_packets(2, true);
        cluster.advance(400 * SECOND);

        assert_eq!(healthy(cluster.node(2)), 1);
        assert_eq!(cluster.node(2).ring(RING).unwrap().snapshot().instances().len(), 3);
        assert!(problem(&cluster, 2, "auto_forget_held_back").unwrap().contains("receives no heartbeats"));
    }

    #[test]
    fn the_last_source_delays_its_leave_and_reports_if_that_was_not_enough() {
        for (leave_timeout, is_enough) in [(60 * SECOND, true), (10 * SECOND, false)] {
            let mut cluster =
                filled(small_pages(1).configure(move |_, config| config.memberlist.leave_timeout = leave_timeout));
            let number = add_distant(&mut cluster);
            cluster.advance(3 * SECOND);

            let report = cluster.leave(0).join("; ");
            assert_eq!(count(&cluster, number) == KEYS, is_enough);
            assert_eq!(report.contains("\"limits/\" may be lost, because node-1"), !is_enough, "{report}");
            assert_eq!(problem(&cluster, number, "catch_up_incomplete").is_none(), is_enough);
        }
    }
}
