//! Checks that wrong clocks and stale members do no lasting harm to a partition ring, in virtual time.

use std::time::Duration;

use annulus::config::{PartitionRingConfig, StoreName};
use annulus::kv::StoreKind;
use annulus::ring::partition::PartitionState::{self, Active, Inactive};
use annulus::testing::{BEGIN, Cluster, ClusterBuilder, MemoryBackend};
use annulus::{Node, PartitionRingHandle};
use annulus_testkit::checks::problems::problem;

const SECOND: Duration = Duration::from_secs(1);
const YEAR_MS: i64 = 365 * 86_400_000;

fn partitions(node: &Node) -> PartitionRingHandle {
    node.partition_ring("ingest").unwrap()
}

fn all_see(cluster: &Cluster, partition: i32, state: PartitionState) -> bool {
    cluster.nodes().all(|node| partitions(node).snapshot().in_state(state).any(|one| one == partition))
}

/// Starts three nodes that each own the partition with their number.
fn start(builder: ClusterBuilder) -> Cluster {
    let builder = builder.configure(|_, config| {
        config.rings[0].num_tokens = 4;
        config.partition_rings = vec![PartitionRingConfig::named("ingest")];
    });
    let cluster = builder.start();
    cluster.until("all are active", || (0..3).all(|partition| all_see(&cluster, partition, Active)));
    cluster
}

/// Returns builders for a ring in gossip, in a central store, and in both with either as the primary.
fn stores() -> [ClusterBuilder; 4] {
    let central = || Cluster::builder(3).backend("central", MemoryBackend::default());
    let both = |is_flipped: bool| {
        central().configure(move |_, config| {
            let name = "central".parse::<StoreName>().unwrap();
            match is_flipped {
                false => config.kv.set_multi(name, StoreKind::Memberlist),
                true => config.kv.set_multi(StoreKind::Memberlist, name),
            };
            config.kv.multi.mirror_enabled = true;
        })
    };
    [Cluster::builder(3), central(), both(false), both(true)]
}

fn change_state(cluster: &Cluster, number: usize, partition: i32, state: PartitionState) {
    assert!(cluster.run(partitions(cluster.node(number)).change_state(partition, state)).unwrap());
}

fn has_future_timestamp(cluster: &Cluster) -> bool {
    let latest = (BEGIN + cluster.elapsed().as_secs() + 60) as i64;
    let mut all = cluster.nodes().flat_map(|node| partitions(node).status().partitions);
    all.any(|partition| partition.state_timestamp > latest)
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn a_change_from_next_year_blocks_no_drain_and_leaves_no_trace() {
        for (index, builder) in stores().into_iter().enumerate() {
            let cluster = start(builder);
            cluster.advance(60 * SECOND);
            // The node writes before it can notice that its clock is wrong.
            cluster.skew(2, YEAR_MS);
            change_state(&cluster, 2, 1, Inactive);
            change_state(&cluster, 2, 1, Active);
            change_state(&cluster, 2, 0, Inactive);
            cluster.advance(SECOND / 2);
            cluster.skew(2, 0);
            cluster.until("it is reported", || {
                cluster.node(0).metrics().contains(r#"begun_total{code="future_heartbeat"}"#)
            });

            change_state(&cluster, 0, 1, Inactive);
            cluster.advance(180 * SECOND);
            assert!(all_see(&cluster, 1, Inactive), "store {index}");
            assert!(all_see(&cluster, 0, Inactive) || all_see(&cluster, 0, Active), "store {index}");
            assert!(!has_future_timestamp(&cluster), "store {index}");
            for node in cluster.nodes() {
                assert_eq!(problem(node, "future_heartbeat"), None, "store {index}");
            }
        }
    }

    #[test]
    fn a_node_that_knows_its_clock_is_wrong_makes_and_follows_changes() {
        for skew in [YEAR_MS, -YEAR_MS] {
            let cluster = start(Cluster::builder(3));
            cluster.skew(2, skew);
            cluster.advance(60 * SECOND);
            change_state(&cluster, 2, 0, Inactive);
            change_state(&cluster, 0, 1, Inactive);
            cluster.advance(5 * SECOND);
            assert!(all_see(&cluster, 0, Inactive) && all_see(&cluster, 1, Inactive), "skew {skew}");
            assert!(!has_future_timestamp(&cluster), "skew {skew}");
        }
    }

    #[test]
    fn a_member_that_was_cut_off_does_not_bring_back_a_forgotten_owner() {
        let mut cluster = start(Cluster::builder(3));
        cluster.cut(&[0], &[1, 2]);
        cluster.kill(2);
        assert!(cluster.run(partitions(cluster.node(1)).forget_owner("node-2")).unwrap());
        cluster.advance(600 * SECOND);
        cluster.heal();
        cluster.advance(120 * SECOND);
        assert!(cluster.nodes().all(|node| partitions(node).snapshot().owners(2).is_empty()));
    }
}
