//! Checks the keys that format 4 stores under `kv.root`: a ring, a value, claims, leases, and a migration's record.

use std::path::Path;

use annulus::clock::Now;
use annulus::kv::{LwwMap, Mergeable as _};
use annulus::migration::Stage;
use annulus::node::GuideOrder;
use annulus::stores::backend::{Backend as _, Consistency};
use annulus::testing::{ClusterBuilder, MemoryBackend, RING};
use annulus_core::migration::Record;
use annulus_testkit::checks::releases::{recording, released};
use annulus_testkit::cluster::guided::wait_for;
use serde_json::json;
use tempfile::TempDir;

use super::{
    RECORDED_AT, STORES, assert_encoded_again, assert_takes_over, dump, dumped, has_flipped, migrating, read_json,
    reopen, shards, with_tables, write_json,
};

const ROOT: &str = "production/";
const RECORD: &str = "collectors/annulus-migration/postgres.redis/record";

fn under_root(nodes: usize, disk: &TempDir) -> (ClusterBuilder, [MemoryBackend; 2]) {
    let (builder, backends) = migrating(nodes, disk);
    let builder = with_tables(builder)
        .configure(|_, config| ROOT.clone_into(&mut config.kv.root))
        .build_with(|_, node| node.values::<LwwMap<u32>>("map/"));
    (builder, backends)
}

/// Records a fleet that has copied a value and flipped.
fn record(fixture: &Path) {
    let disk = TempDir::new().unwrap();
    let (builder, backends) = under_root(3, &disk);
    let cluster = builder.start();
    let node = cluster.node(0);
    let insert = |map: &mut LwwMap<u32>| {
        map.insert(node.now(), "kept", 7);
        Ok::<(), String>(())
    };
    cluster.run(node.kv("map/").update("a", insert)).unwrap();

    cluster.run(node.guide_strict(GuideOrder::to(Stage::Flipped))).unwrap();
    wait_for(&cluster, 0, Stage::Flipped);
    cluster.advance(RECORDED_AT.checked_sub(cluster.elapsed()).unwrap());

    for (name, backend) in STORES.iter().zip(&backends) {
        cluster.run(dump(backend, fixture, name));
    }
    write_json(fixture, "reported", &json!(shards(node)));
}

#[test]
fn released_keys_under_a_root_are_found_and_the_migration_record_is_continued() {
    if let Some(fixture) = recording("root") {
        record(&fixture);
    }
    for fixture in released("root") {
        let disk = TempDir::new().unwrap();
        let (builder, backends) = under_root(0, &disk);
        let cluster = reopen(builder.seed(2), &fixture, &backends);
        let node = cluster.node(0);

        cluster.until("the node follows the stored decisions", || has_flipped(node));
        cluster.until("the ring is read", || node.ring(RING).unwrap().desc().instances.len() == 3);
        let map = cluster.run(node.kv::<LwwMap<u32>>("map/").get("a")).unwrap().unwrap();
        assert_eq!(map.iter().collect::<Vec<_>>(), [("kept", &7)]);
        assert_takes_over(&cluster, &read_json(&fixture, "reported"));

        let key = format!("{ROOT}{RECORD}");
        let codec = node.codecs().for_key(RECORD).unwrap();
        let decode = |bytes: &[u8]| codec.decode(bytes).unwrap().downcast_ref::<Record>().unwrap().clone();
        for (name, backend) in STORES.iter().zip(&backends) {
            assert_encoded_again(node, &fixture, name);
            let before = decode(&dumped(&fixture, name)[&key]);
            let mut now = decode(&cluster.run(backend.get(&key, Consistency::Linearizable)).unwrap().unwrap().value);
            assert_ne!(now, before, "the restart is missing from the record in {name}");
            assert_eq!(now.join(&before, Now::read()), None, "the record in {name} has lost content");
        }
    }
}
