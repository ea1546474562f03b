//! Folders and undecodable bytes that other programs left among the values, in virtual time.

use std::time::Duration;

use annulus::migration::Keep;
use annulus::stores::backend::{Backend as _, Consistency};
use annulus::testing::{Cluster, MemoryBackend};
use annulus_testkit::checks::json_map::{set_entry, values};
use annulus_testkit::checks::store_scenarios::next;
use annulus_testkit::cluster::runtime_file::RuntimeFile;
use serde_json::json;

use super::custom_stores::migrating;

const FOLDER: &str = "annulus/kv/team/";

/// A node that has begun to mirror an old store with one foreign key.
struct Fleet {
    cluster: Cluster,
    old: MemoryBackend,
    _runtime: RuntimeFile,
}

impl Fleet {
    fn with_folder_key(bytes: &[u8]) -> Self {
        let runtime = RuntimeFile::new("multi_kv_config: { mirror_enabled: false }");
        let path = runtime.path();
        let (builder, [old, _]) = migrating(1, ["redis", "memberlist"], move |_, config| {
            config.runtime_config.file = vec![path.clone()];
        });
        let cluster = builder.start();
        cluster.run(old.write(FOLDER, bytes.to_vec(), None)).unwrap();
        runtime.write("multi_kv_config: { mirror_enabled: true }");
        cluster.advance(Duration::from_secs(60));
        Self { cluster, old, _runtime: runtime }
    }

    fn is_safe(&self) -> bool {
        self.cluster.node(0).preflight().unwrap().safe
    }

    fn has_key(&self) -> bool {
        self.cluster.run(self.old.get(FOLDER, Consistency::Leader)).unwrap().is_some()
    }
}

#[test]
fn a_folder_is_absent_until_a_value_is_written_over_it() {
    let fleet = Fleet::with_folder_key(b"");
    let node = fleet.cluster.node(0);
    assert!(fleet.is_safe(), "{:?}", node.preflight());

    fleet.cluster.run(async {
        assert!(values(node).get("team/").await.unwrap().is_none());
        let mut watch = node.store().watch_key(FOLDER);
        let first = next(&mut watch).await;
        assert!(first.fresh && first.entry.is_none(), "{first:?}");

        set_entry(node, "team/", "entry", json!(1)).await;
        assert!(next(&mut watch).await.entry.is_some());
        assert_eq!(values(node).get("team/").await.unwrap().map(|map| map.len()), Some(1));
    });
}

#[test]
fn a_folder_can_be_deleted_during_a_migration() {
    let fleet = Fleet::with_folder_key(b"");
    fleet.cluster.run(fleet.cluster.node(0).store().delete(FOLDER)).unwrap();
    assert!(!fleet.has_key());
}

#[test]
fn a_folder_or_an_undecodable_value_can_be_discarded() {
    for bytes in ["", "plain text"] {
        let fleet = Fleet::with_folder_key(bytes.as_bytes());
        let node = fleet.cluster.node(0);
        assert_eq!(fleet.is_safe(), bytes.is_empty());

        let plan = fleet.cluster.run(node.plan_resolution(FOLDER, Keep::Nothing)).unwrap();
        assert!(matches!(&plan.changes[..], [change] if change.deletes_key), "{plan:?}");
        assert!(fleet.has_key());

        assert_eq!(fleet.cluster.run(node.resolve(FOLDER, Keep::Nothing)).unwrap(), plan);
        assert!(!fleet.has_key());
        fleet.cluster.until("the flip is safe", || fleet.is_safe());
    }
}
