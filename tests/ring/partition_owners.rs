//! Checks that the owner of a partition is removed at shutdown, whatever its view of the ring, in virtual time.

use std::time::Duration;

use annulus::config::PartitionRingConfig;
use annulus::testing::{Cluster, MemoryBackend};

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
