//! Checks what the owners of partitions leave behind when they stop, in virtual time.

use std::time::Duration;

use annulus::config::PartitionRingConfig;
use annulus::testing::{Cluster, MemoryBackend};
use annulus_core::ring::partition::PartitionState;
use annulus_testkit::checks::problems::problem;

const PARTITIONS: &str = "ingest";

fn is_listed(cluster: &Cluster) -> bool {
    cluster.node(0).partition_ring(PARTITIONS).unwrap().owner_health().contains_key("node-1")
}

#[test]
fn an_owner_that_leaves_before_it_has_seen_its_entry_is_removed() {
    for gossips in [true, false] {
        let builder = Cluster::builder(2).configure(|_, config| {
            let ring = PartitionRingConfig::named(PARTITIONS).with(|ring| ring.remove_owner_on_shutdown = true);
            config.partition_rings = vec![ring];
        });
        let builder = if gossips { builder } else { builder.backend("central", MemoryBackend::default()) };
        let mut cluster = builder.start();
        cluster.delay(&[0], &[1], Duration::from_millis(2));
        for milliseconds in 0..12 {
            cluster.until("the owner is listed", || is_listed(&cluster));
            cluster.advance(Duration::from_secs(3));
            // The next process starts without the entry that this one leaves behind.
            cluster.kill(1);
            cluster.restart(1);
            cluster.advance(Duration::from_millis(milliseconds));
            cluster.leave(1);
            cluster.advance(Duration::from_secs(3));
            assert!(!is_listed(&cluster), "after {milliseconds} ms, gossip: {gossips}");
            cluster.restart(1);
        }
    }
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn owners_with_disks_keep_a_locked_inactive_partition_through_a_full_stop() {
        for (has_disks, is_damaged) in [(true, false), (false, false), (true, true)] {
            let directory = tempfile::tempdir().unwrap();
            let root = directory.path().to_owned();
            let builder = Cluster::builder(2).configure(move |number, config| {
                config.partition_rings = vec![PartitionRingConfig::named(PARTITIONS)];
                if has_disks {
                    config.node.data_dir = root.join(number.to_string()).display().to_string();
                }
            });
            let mut cluster = builder.start();
            let ring = |cluster: &Cluster| cluster.node(0).partition_ring(PARTITIONS).unwrap();
            let partition = |cluster: &Cluster| ring(cluster).snapshot().desc().partitions[&1].clone();
            cluster.advance(Duration::from_secs(30));
            cluster.run(ring(&cluster).change_state(1, PartitionState::Inactive)).unwrap();
            cluster.run(ring(&cluster).lock_state(1, true)).unwrap();
            cluster.advance(Duration::from_secs(2));
            let before = partition(&cluster);

            (0..2).for_each(|number| drop(cluster.leave(number)));
            if is_damaged {
                std::fs::write(directory.path().join("1/ingest.partitions"), "{").unwrap();
            }
            (0..2).for_each(|number| cluster.restart(number));
            let is_kept = has_disks && !is_damaged;
            for _ in 0..60 {
                cluster.advance(Duration::from_secs(1));
                let is_written = |key: u32| ring(&cluster).partition_for_key(key << 26) == Some(1);
                assert!(!is_kept || !(0..64).any(is_written));
            }
            assert_eq!(partition(&cluster) == before, is_kept);
            assert_eq!(partition(&cluster).state == PartitionState::Active, !is_kept);
            assert_eq!(problem(cluster.node(1), "read_only_file_not_used").is_some(), is_damaged);
        }
    }
}
