//! Checks what format 9 added to rings: the `*.partitions` file, and the reserved fields of instances and owners.

use std::fs;
use std::path::Path;
use std::time::Duration;

use annulus::config::{Config, PartitionRingConfig};
use annulus::ring::partition::PartitionState;
use annulus::testing::{Cluster, ClusterBuilder, MemoryBackend, RING};
use annulus_core::ring::Instance;
use annulus_testkit::checks::problems::problem;
use annulus_testkit::checks::releases::{recording, released};
use serde_json::json;
use tempfile::TempDir;

use super::{RECORDED_AT, STORES, assert_encoded_again, disk_with, dump, read_json, reopen, write_json};

const PARTITIONS: &str = "ingest";
const FILE: &str = "ingest.partitions";
const MINUTE: Duration = Duration::from_secs(60);

/// Returns a builder for nodes that each own the partition with their number.
fn owners(nodes: usize, disk: &TempDir, backend: &MemoryBackend) -> ClusterBuilder {
    let disk = disk.path().to_owned();
    Cluster::builder(nodes).backend(STORES[0], backend.clone()).configure(move |number, config| {
        config.node.data_dir = disk.join(number.to_string()).display().to_string();
        config.rings[0].num_tokens = 8;
        config.partition_rings = vec![PartitionRingConfig::named(PARTITIONS)];
    })
}

fn identity(cluster: &Cluster) -> u64 {
    let ring = cluster.node(0).ring(RING).unwrap().desc();
    ring.instances.get("node-0").unwrap().versions[&Instance::IDENTITY_FEATURE]
}

/// Records a fleet in which the partition of `node-0` is inactive and locked.
fn record(fixture: &Path) {
    let disk = TempDir::new().unwrap();
    let backend = MemoryBackend::default();
    let cluster = owners(2, &disk, &backend).start();
    let ring = cluster.node(0).partition_ring(PARTITIONS).unwrap();
    cluster.advance(MINUTE);
    cluster.run(ring.change_state(0, PartitionState::Inactive)).unwrap();
    cluster.run(ring.lock_state(0, true)).unwrap();
    cluster.advance(RECORDED_AT.checked_sub(cluster.elapsed()).unwrap());

    cluster.run(dump(&backend, fixture, STORES[0]));
    write_json(fixture, "identity", &json!(identity(&cluster)));
    fs::copy(disk.path().join("0").join(FILE), fixture.join(FILE)).unwrap();
}

/// Starts `node-0` without files, on the recorded store.
fn reopen_store(fixture: &Path, disk: &TempDir, configure: fn(&mut Config)) -> Cluster {
    let backend = MemoryBackend::default();
    let builder = owners(0, disk, &backend).seed(2).configure(move |_, config| configure(config));
    let cluster = reopen(builder, fixture, &[backend]);
    cluster.advance(MINUTE / 2);
    cluster
}

fn assert_file_restores_the_partition(fixture: &Path) {
    let disk = TempDir::new().unwrap();
    let partition = |cluster: Cluster| {
        let ring = cluster.node(0).partition_ring(PARTITIONS).unwrap();
        ring.snapshot().desc().partitions[&0].clone()
    };
    let stored = partition(reopen_store(fixture, &disk, |_| ()));
    assert_eq!(stored.state, PartitionState::Inactive);

    let disk = disk_with(fixture, FILE);
    let cluster = reopen(owners(0, &disk, &MemoryBackend::default()), fixture, &[]);
    cluster.advance(MINUTE);
    assert!(
        cluster
            .run(cluster.node(0).partition_ring(PARTITIONS).unwrap().change_state(0, PartitionState::Active))
            .is_err()
    );
    assert_eq!(partition(cluster), stored);
}

fn assert_identity_is_kept(fixture: &Path) {
    let disk = TempDir::new().unwrap();
    let cluster = reopen_store(fixture, &disk, |_| ());
    assert!(cluster.node(0).ring(RING).unwrap().own().is_some_and(|own| own.heartbeats > 0));
    assert_eq!(identity(&cluster), read_json::<u64>(fixture, "identity"));
    assert_eq!(problem(cluster.node(0), "ring_key_taken"), None);
    assert_encoded_again(cluster.node(0), fixture, STORES[0]);
}

fn assert_other_names_are_refused(fixture: &Path) {
    let renames: [fn(&mut Config); 2] = [
        |config| {
            "other".clone_into(&mut config.rings[0].name);
            config.partition_rings.clear();
        },
        |config| "other".clone_into(&mut config.partition_rings[0].name),
    ];
    for rename in renames {
        let disk = TempDir::new().unwrap();
        let cluster = reopen_store(fixture, &disk, rename);
        assert!(problem(cluster.node(0), "ring_key_taken").is_some(), "{:?}", cluster.node(0).problems());
    }
}

#[test]
fn released_rings_keep_their_names_identities_and_locked_partitions() {
    if let Some(fixture) = recording("partitions") {
        record(&fixture);
    }
    for fixture in released("partitions") {
        assert_file_restores_the_partition(&fixture);
        assert_identity_is_kept(&fixture);
        assert_other_names_are_refused(&fixture);
    }
}
