//! Checks a migration record that reports queued deletes, which format 9 added.

use std::fs;
use std::path::Path;
use std::time::Duration;

use annulus::kv::LwwMap;
use annulus::stores::backend::{Backend as _, Consistency};
use annulus::testing::{Cluster, ClusterBuilder, MemoryBackend};
use annulus_core::migration::Record;
use annulus_testkit::checks::releases::{recording, released};
use serde_json::json;
use tempfile::TempDir;

use super::{RECORDED_AT, STORES, assert_encoded_again, dump, dumped, migrating, reopen, with_runtime_file};

const RECORD: &str = "collectors/annulus-migration/postgres.redis/record";

/// The length of the secondary's outage, which ends with the recording.
const OUTAGE: Duration = Duration::from_secs(20);

fn mirroring(nodes: usize, disk: &TempDir) -> (ClusterBuilder, [MemoryBackend; 2]) {
    let runtime = disk.path().join("runtime.yaml");
    fs::write(&runtime, "multi_kv_config: { mirror_enabled: true }\n").unwrap();
    let (builder, backends) = migrating(nodes, disk);
    let builder = builder.build_with(|_, node| node.values::<LwwMap<u32>>("map/"));
    (with_runtime_file(builder, &runtime), backends)
}

/// Records the stores while the delete of `node-1` has reached only the primary.
fn record(fixture: &Path) {
    let disk = TempDir::new().unwrap();
    let (builder, [primary, secondary]) = mirroring(2, &disk);
    let cluster = builder.start();
    let node = cluster.node(1);
    let insert = |map: &mut LwwMap<u32>| {
        map.insert(node.now(), "removed", 8);
        Ok::<(), String>(())
    };
    cluster.run(node.kv("map/").update("a", insert)).unwrap();
    cluster.advance(RECORDED_AT.checked_sub(cluster.elapsed() + OUTAGE).unwrap());
    cluster.run(dump(&secondary, fixture, STORES[1]));

    secondary.set_available(false);
    cluster.run(node.store().delete("map/a")).unwrap();
    cluster.advance(RECORDED_AT.checked_sub(cluster.elapsed()).unwrap());
    cluster.run(dump(&primary, fixture, STORES[0]));
}

/// Returns the Unix second until which a record says that `node-1` may have deletes queued.
fn deletes_until(cluster: &Cluster, record: &[u8]) -> Option<i64> {
    let value = cluster.node(0).codecs().for_key(RECORD).unwrap().decode(record).unwrap();
    json!(value.downcast_ref::<Record>().unwrap())["nodes"]["node-1"]["deletes_until"].as_i64()
}

#[test]
fn released_reports_of_queued_deletes_are_kept_and_copied_to_the_other_store() {
    if let Some(fixture) = recording("queued-deletes") {
        record(&fixture);
    }
    for fixture in released("queued-deletes") {
        let disk = TempDir::new().unwrap();
        let (builder, backends) = mirroring(0, &disk);
        let cluster = reopen(builder.seed(2), &fixture, &backends);
        let recorded = deletes_until(&cluster, &dumped(&fixture, STORES[0])[RECORD]);
        assert!(recorded > Some(cluster.run(async { cluster.node(0).now().unix_secs() })), "{recorded:?}");
        assert_eq!(deletes_until(&cluster, &dumped(&fixture, STORES[1])[RECORD]), None);

        cluster.advance(OUTAGE);
        for (name, backend) in STORES.iter().zip(&backends) {
            assert_encoded_again(cluster.node(0), &fixture, name);
            let stored = cluster.run(backend.get(RECORD, Consistency::Linearizable)).unwrap().unwrap();
            assert_eq!(deletes_until(&cluster, &stored.value), recorded, "{name}");
        }
    }
}
