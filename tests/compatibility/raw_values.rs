//! Checks that raw values keep their bytes and flags.
//!
//! `tests/releases/COMMIT/raw-values` holds the same [`samples`] in a store, on a disk and in a backup.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs;
use std::path::Path;

use annulus::JSON_PREFIX;
use annulus::kv::LwwMap;
use annulus::testing::{Cluster, ClusterBuilder, MemoryBackend};
use annulus_core::kv::raw::RawValue;
use annulus_testkit::checks::releases::{recording, released};
use reqwest::Method;

use super::backends::{STORES, dump, reopen};
use super::durable_fleet::{Fleet, MINUTE, PACKED_VALUES, VALUES, pack};

type JsonMap = LwwMap<serde_json::Value>;

const BACKUP: &str = "backup.jsonl";

fn samples() -> BTreeMap<&'static str, RawValue> {
    BTreeMap::from([
        ("binary", RawValue { bytes: (0..=255).collect(), flags: u64::MAX }),
        ("empty", RawValue { bytes: Vec::new(), flags: 42 }),
        ("text", RawValue { bytes: "\u{feff}{ \"grüß\": 1.10 }\r\n\0".into(), flags: 0 }),
    ])
}

fn write_samples(cluster: &Cluster) {
    let node = cluster.node(0);
    for (name, sample) in samples() {
        let value = sample.written_to(JsonMap::new(), node.now());
        let change = |map: &mut JsonMap| {
            map.clone_from(value.downcast_ref::<JsonMap>().unwrap());
            Ok::<_, Infallible>(())
        };
        cluster.run(node.kv::<JsonMap>(JSON_PREFIX).update(name, change)).unwrap();
    }
}

#[track_caller]
fn assert_samples(cluster: &Cluster) {
    for (name, sample) in samples() {
        let entry = cluster.run(cluster.node(0).store().get(&format!("{JSON_PREFIX}{name}"))).unwrap();
        assert_eq!(entry.and_then(|entry| RawValue::of(&entry.value)), Some(sample), "{name}");
    }
}

fn on_backend(nodes: usize, backend: &MemoryBackend) -> ClusterBuilder {
    Cluster::builder(nodes).backend(STORES[0], backend.clone()).configure(|_, config| config.rings[0].num_tokens = 4)
}

fn record_store(fixture: &Path) {
    let backend = MemoryBackend::default();
    let cluster = on_backend(1, &backend).start();
    write_samples(&cluster);
    cluster.run(dump(&backend, fixture, STORES[0]));
}

fn record_disk_and_backup(fixture: &Path) {
    let mut fleet = Fleet::for_recording(1);
    write_samples(&fleet.cluster);
    fleet.cluster.advance(MINUTE);
    fleet.save_time(fixture);
    fs::write(fixture.join(BACKUP), fleet.request(Method::GET, "/api/v1/export", "")).unwrap();
    fleet.kill(&[0]);
    pack(&fleet.data_dir(0).join(VALUES), &fixture.join(PACKED_VALUES));
}

#[test]
fn released_raw_values_keep_their_bytes_and_flags() {
    if let Some(fixture) = recording("raw-values") {
        record_store(&fixture);
        record_disk_and_backup(&fixture);
    }
    for fixture in released("raw-values") {
        let backend = MemoryBackend::default();
        assert_samples(&reopen(on_backend(0, &backend), &fixture, &[backend]));

        let mut loaded = Fleet::after(&fixture, 1);
        loaded.start_with(0, &fixture.join(PACKED_VALUES));
        assert_samples(&loaded.cluster);
        drop(loaded);

        let mut restored = Fleet::after(&fixture, 1);
        restored.start(&[0]);
        restored.request(Method::POST, "/api/v1/import", &fs::read_to_string(fixture.join(BACKUP)).unwrap());
        assert_samples(&restored.cluster);
    }
}
