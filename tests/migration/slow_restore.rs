//! A flipped fleet restarts with an old store that is slow or down, in virtual time.

use std::sync::Arc;
use std::time::Duration;

use annulus::NotReady;
use annulus::config::{Config, StoreKind, StoreName};
use annulus::kv::{Codec as _, LwwMap, Value};
use annulus::stores::backend::{Backend, BackendFuture, Capabilities, Consistency, Versioned};
use annulus::testing::{Cluster, MemoryBackend};
use annulus_testkit::cluster::runtime_file::{FLIPPED, RuntimeFile};
use futures_util::StreamExt as _;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

type Map = LwwMap<u32>;

const PREFIX: &str = "values/";
const KEYS: usize = 128;
const FIRST: &str = "000";
const LAST: &str = "127";
const MINUTE: Duration = Duration::from_secs(60);

/// The time for which a slow store delays a read. A node runs 16 reads at once, so [`KEYS`] take 32 seconds.
const READ_TIME: Duration = Duration::from_secs(4);

/// A store without bulk reads, whose reads of values can be slowed.
#[derive(Clone, Default)]
struct SlowStore {
    store: MemoryBackend,
    read_time: Arc<Mutex<Duration>>,
    list_time: Arc<Mutex<Duration>>,
    /// The batch size that the store declares regardless.
    max_batch: Arc<Mutex<usize>>,
}

async fn delay(key: &str, time: &Mutex<Duration>) {
    let time = *time.lock();
    if key.starts_with(PREFIX) && !time.is_zero() {
        tokio::time::sleep(time).await;
    }
}

impl Backend for SlowStore {
    fn capabilities(&self) -> Capabilities {
        Capabilities::default().linearizable(true).max_batch(*self.max_batch.lock())
    }

    fn get<'a>(&'a self, key: &'a str, consistency: Consistency) -> BackendFuture<'a, Option<Versioned>> {
        Box::pin(async move {
            delay(key, &self.read_time).await;
            self.store.get(key, consistency).await
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, consistency: Consistency) -> BackendFuture<'a, Vec<(String, Option<u64>)>> {
        Box::pin(async move {
            delay(prefix, &self.list_time).await;
            self.store.list(prefix, consistency).await
        })
    }

    fn write<'a>(&'a self, key: &'a str, value: Vec<u8>, expected: Option<u64>) -> BackendFuture<'a, Option<u64>> {
        self.store.write(key, value, expected)
    }

    fn delete<'a>(&'a self, key: &'a str) -> BackendFuture<'a, ()> {
        self.store.delete(key)
    }

    fn delete_if<'a>(&'a self, key: &'a str, version: u64) -> BackendFuture<'a, bool> {
        self.store.delete_if(key, version)
    }
}

/// Two nodes that read gossip and mirror to the old store.
struct Fleet {
    cluster: Cluster,
    old: SlowStore,
    runtime: RuntimeFile,
}

impl Fleet {
    fn filled(configure: fn(&mut Config)) -> Self {
        let runtime = RuntimeFile::new(FLIPPED);
        let path = runtime.path();
        let directory = runtime.directory().to_owned();
        let old = SlowStore::default();
        let builder = Cluster::builder(2).configure(move |number, config| {
            config.kv.set_multi("old".parse::<StoreName>().unwrap(), StoreKind::Memberlist);
            config.kv.multi.mirror_timeout = 2 * READ_TIME;
            config.runtime_config.file = vec![path.clone()];
            config.node.data_dir = directory.join(number.to_string()).display().to_string();
            config.memberlist.durable = false;
            config.memberlist.max_join_retries = 1;
            config.rings[0].num_tokens = 4;
            configure(config);
        });
        let builder = builder.backend("old", old.clone()).build_with(|_, node| node.values::<Map>(PREFIX));

        let fleet = Self { cluster: builder.start(), old, runtime };
        for number in 0..KEYS {
            fleet.insert(PREFIX, &format!("{number:03}"));
        }
        fleet.cluster.advance(MINUTE);
        fleet
    }

    fn crashed(configure: fn(&mut Config)) -> Self {
        let mut fleet = Self::filled(configure);
        fleet.kill_all();
        fleet
    }

    fn kill_all(&mut self) {
        self.cluster.kill(0);
        self.cluster.kill(1);
    }

    fn set_slow(&self, is_slow: bool) {
        *self.old.read_time.lock() = if is_slow { READ_TIME } else { Duration::ZERO };
    }

    fn insert(&self, prefix: &str, key: &str) {
        let node = self.cluster.node(0);
        let insert = |map: &mut Map| {
            map.insert(node.now(), "kept", 1);
            map.insert(node.now(), "removed", 2);
            Ok::<(), String>(())
        };
        self.cluster.run(node.kv(prefix).update(key, insert)).unwrap();
    }

    /// Starts to remove an entry. The task returns whether the removal was acknowledged.
    fn remove_entry(&self, key: &'static str) -> JoinHandle<bool> {
        let node = self.cluster.node(0).clone();
        self.cluster.spawn(0, async move {
            let remove = |map: &mut Map| {
                map.remove(node.now(), "removed");
                Ok::<(), String>(())
            };
            node.kv(PREFIX).update(key, remove).await.is_ok()
        })
    }

    /// Starts to watch the last key. The task returns whether the first change has a value.
    fn watch(&self) -> JoinHandle<bool> {
        let mut watch = self.cluster.node(0).store().watch_key(&format!("{PREFIX}{LAST}"));
        self.cluster.spawn(0, async move { watch.next().await.unwrap().entry.is_some() })
    }

    /// Returns the number of entries of a key.
    fn entries(&self, node: usize, key: &str) -> Result<Option<usize>, String> {
        let found = self.cluster.run(self.cluster.node(node).kv::<Map>(PREFIX).get(key));
        found.map(|map| map.map(|map| map.len())).map_err(|error| error.to_string())
    }

    /// Returns the number of keys, or `None` if the listing fails.
    fn listed(&self, node: usize) -> Option<usize> {
        self.cluster.run(self.cluster.node(node).store().list(PREFIX)).ok().map(|keys| keys.len())
    }

    fn export_status(&self) -> u16 {
        self.cluster.run(annulus_testkit::page(self.cluster.node(0), "/api/v1/export")).0
    }

    fn wait_until_ready(&self) {
        self.cluster.until("all nodes are ready", || self.cluster.nodes().all(|node| node.ready().is_ok()));
    }

    fn wait_until_halfway(&self) {
        let restored = || self.cluster.node(0).migration().unwrap().restore.as_ref().map(|restore| restore.joined);
        self.cluster.until("half of the keys are restored", || restored() >= Some(KEYS / 2));
    }

    fn wait_until_restored(&self) {
        let is_restored = || self.cluster.nodes().all(|node| node.migration().unwrap().restore.is_none());
        self.cluster.until("the restore has ended", is_restored);
    }

    #[track_caller]
    fn assert_restoring(&self, node: usize) {
        let reasons = self.cluster.node(node).ready().unwrap_err();
        assert!(reasons.iter().any(|reason| matches!(reason, NotReady::Restoring { .. })), "{reasons:?}");
    }
}

#[test]
fn readiness_and_operations_wait_for_a_restore_of_twenty_minutes() {
    let mut fleet = Fleet::filled(|_| ());
    let mut value = Map::default();
    value.insert(fleet.cluster.node(0).now(), "kept", 1);
    fleet.kill_all();

    let copies = 4_800 - KEYS;
    fleet.cluster.run(async {
        let bytes = Map::codec().encode(&Value::new(value)).unwrap();
        for number in 0..copies {
            fleet.old.write(&format!("{PREFIX}100-{number}"), bytes.clone(), None).await.unwrap();
        }
    });
    fleet.set_slow(true);
    fleet.cluster.restart(0);
    let removal = fleet.remove_entry(LAST);
    let watch = fleet.watch();
    let node = fleet.cluster.node(0).clone();
    let delete = fleet.cluster.spawn(0, async move { node.kv::<Map>(PREFIX).delete("126").await.is_ok() });

    for _ in 0..19 {
        fleet.cluster.advance(MINUTE);
        fleet.assert_restoring(0);
    }
    assert!(!removal.is_finished() && !watch.is_finished() && !delete.is_finished());
    assert_eq!(fleet.export_status(), 503);

    assert_eq!(fleet.entries(0, "125"), Ok(Some(2)));
    fleet.set_slow(false);
    for task in [removal, watch, delete] {
        assert!(fleet.cluster.run(task).unwrap());
    }
    fleet.wait_until_ready();
    assert_eq!(fleet.entries(0, LAST), Ok(Some(1)));
    assert_eq!(fleet.listed(0), Some(KEYS + copies - 1));
}

#[test]
fn listings_and_batches_that_time_out_do_not_end_the_wait_for_a_restore() {
    let timeouts: [fn(&mut Config); 2] = [
        |config| config.kv.multi.mirror_timeout = Duration::from_secs(2),
        |config| config.kv.multi.mirror_timeout = Duration::from_secs(15),
    ];
    for configure in timeouts {
        let mut fleet = Fleet::crashed(configure);
        *fleet.old.max_batch.lock() = KEYS;
        *fleet.old.read_time.lock() = Duration::from_secs(1);
        *fleet.old.list_time.lock() = Duration::from_secs(5);
        fleet.cluster.restart(0);
        fleet.wait_until_halfway();
        fleet.assert_restoring(0);

        fleet.cluster.advance(MINUTE);
        assert!(fleet.cluster.node(0).migration().unwrap().restore.is_none(), "the batches stay small enough");
        assert_eq!(fleet.listed(0), Some(KEYS));
    }
}

#[test]
fn a_new_node_completes_the_restore_of_a_peer_that_dies_halfway() {
    let mut fleet = Fleet::crashed(|_| ());
    fleet.set_slow(true);
    // The ring in the old store now looks abandoned.
    fleet.cluster.advance(10 * MINUTE);
    fleet.cluster.restart(0);
    fleet.wait_until_halfway();

    let new = fleet.cluster.add();
    fleet.cluster.advance(READ_TIME);
    fleet.cluster.kill(0);
    fleet.cluster.advance(3 * READ_TIME);
    fleet.assert_restoring(new);
    assert_eq!(fleet.listed(new), Some(KEYS));
}

#[test]
fn unrestored_values_are_errors_on_every_node_while_the_old_store_is_down() {
    let mut fleet = Fleet::crashed(|_| ());
    fleet.set_slow(true);
    fleet.cluster.restart(0);
    fleet.wait_until_halfway();
    fleet.old.store.set_available(false);
    fleet.set_slow(false);
    fleet.wait_until_ready();
    // This node finds a ring in gossip.
    fleet.cluster.restart(1);
    fleet.wait_until_ready();

    for node in 0..2 {
        let error = fleet.entries(node, LAST).unwrap_err();
        assert!(error.contains("restore from old"), "{error}");
        assert_eq!(fleet.listed(node), None);
        assert_eq!(fleet.entries(node, FIRST), Ok(Some(2)));
    }
    let watch = fleet.watch();
    assert_eq!(fleet.export_status(), 503);
    assert!(fleet.cluster.run(fleet.cluster.node(0).kv::<Map>(PREFIX).delete(LAST)).is_err());
    assert!(!fleet.cluster.run(fleet.remove_entry(LAST)).unwrap());
    assert!(fleet.cluster.run(fleet.remove_entry(FIRST)).unwrap());
    fleet.cluster.run(fleet.cluster.node(0).kv::<Map>(PREFIX).delete("001")).unwrap();

    fleet.old.store.set_available(true);
    fleet.wait_until_restored();
    fleet.cluster.advance(MINUTE);
    assert!(fleet.cluster.run(watch).unwrap());
    for node in 0..2 {
        assert_eq!(fleet.entries(node, FIRST), Ok(Some(1)));
        assert_eq!(fleet.entries(node, "001"), Ok(None));
        assert_eq!(fleet.listed(node), Some(KEYS - 1));
    }
}

#[test]
fn turning_the_mirror_off_gives_up_the_unrestored_values() {
    let mut fleet = Fleet::crashed(|_| ());
    fleet.old.store.set_available(false);
    fleet.cluster.restart(0);
    assert_eq!(fleet.listed(0), None);

    fleet.runtime.write("multi_kv_config: { mirror_enabled: false, primary: memberlist }");
    fleet.wait_until_restored();
    assert_eq!(fleet.listed(0), Some(0));
}

#[test]
fn a_rolling_restart_does_not_need_the_old_store() {
    let mut fleet = Fleet::filled(|_| ());
    fleet.old.store.set_available(false);
    for node in 0..2 {
        fleet.cluster.leave(node);
        fleet.cluster.restart(node);
        assert_eq!(fleet.listed(node), Some(KEYS));
        fleet.wait_until_ready();
    }
}

#[test]
fn durable_nodes_serve_the_values_on_their_disks_while_the_old_store_is_down() {
    let mut fleet = Fleet::crashed(|config| config.memberlist.durable = true);
    fleet.old.store.set_available(false);
    fleet.cluster.restart(0);
    fleet.cluster.restart(1);
    assert_eq!(fleet.entries(0, LAST), Ok(Some(2)));
    assert!(fleet.entries(0, "other").is_err());
}

#[test]
fn a_disk_with_half_of_a_restore_does_not_count_as_complete() {
    let mut fleet = Fleet::crashed(|config| config.memberlist.durable = true);
    std::fs::remove_dir_all(fleet.runtime.directory().join("0")).unwrap();
    fleet.set_slow(true);
    fleet.cluster.restart(0);
    fleet.wait_until_halfway();
    fleet.assert_restoring(0);

    fleet.cluster.kill(0);
    fleet.cluster.restart(0);
    assert_eq!(fleet.listed(0), Some(KEYS));
}

#[test]
fn a_prefix_that_is_registered_after_the_restore_is_restored_before_its_first_read() {
    let mut fleet = Fleet::filled(|_| ());
    fleet.insert("late/", "key");
    fleet.cluster.advance(MINUTE);
    fleet.kill_all();

    fleet.cluster.restart(0);
    fleet.wait_until_ready();
    assert!(fleet.cluster.run(fleet.cluster.node(0).kv::<Map>("late/").get("key")).unwrap().is_some());
}
