//! Checks the readiness of a node that only reads its rings, in virtual time.

use std::time::Duration;

use annulus::config::PartitionRingConfig;
use annulus::kv::StoreName;
use annulus::testing::{Cluster, MemoryBackend, RING};
use annulus::{NotReady, Operation};
use annulus_testkit::faults::freezable::Freezable;

const PARTITIONS: &str = "ingest";
const OUTAGE: Duration = Duration::from_secs(30);

fn unready_rings(cluster: &Cluster) -> Vec<String> {
    let ring_of = |reason| match reason {
        NotReady::Ring { ring, .. } => Some(ring),
        _ => None,
    };
    cluster.node(1).ready().err().unwrap_or_default().into_iter().filter_map(ring_of).collect()
}

#[test]
fn a_reader_is_ready_only_once_it_has_read_each_ring() {
    for migrates in [false, true] {
        let store = Freezable::default();
        let builder = Cluster::builder(2).backend("central", store.clone()).backend("next", MemoryBackend::default());
        let builder = builder.configure(move |number, config| {
            config.rings[0].join = number == 0;
            config.partition_rings = vec![PartitionRingConfig::named(PARTITIONS).with(|ring| ring.join = number == 0)];
            if migrates {
                config.kv.set_multi("central".parse::<StoreName>().unwrap(), "next".parse::<StoreName>().unwrap());
            }
        });
        let mut cluster = builder.start();
        cluster.until("the reader is ready", || cluster.node(1).ready().is_ok());

        store.set_frozen(true);
        cluster.advance(OUTAGE);
        assert!(cluster.node(1).ready().is_ok(), "the last known rings still serve");
        cluster.kill(1);
        cluster.restart(1);
        cluster.advance(OUTAGE);
        assert_eq!(unready_rings(&cluster), [RING, PARTITIONS], "migrates: {migrates}");

        store.set_frozen(false);
        cluster.until("the new reader is ready", || cluster.node(1).ready().is_ok());
        assert_eq!(cluster.node(1).ring(RING).unwrap().snapshot().instances().len(), 1);
        assert!(cluster.node(1).partition_ring(PARTITIONS).unwrap().owner_health().contains_key("node-0"));
    }
}

#[test]
fn a_reader_of_rings_that_do_not_exist_yet_is_ready() {
    for gossips in [true, false] {
        let builder = Cluster::builder(2).configure(|_, config| {
            config.rings[0].join = false;
            config.partition_rings = vec![PartitionRingConfig::named(PARTITIONS).with(|ring| ring.join = false)];
        });
        let builder = if gossips { builder } else { builder.backend("central", MemoryBackend::default()) };
        let cluster = builder.start();
        cluster.until("the reader is ready", || cluster.node(1).ready().is_ok());
        assert!(cluster.node(1).ring(RING).unwrap().get(1, Operation::Write).is_err());
    }
}
