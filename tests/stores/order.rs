//! Of two changes through different nodes, the later one wins, or its confirmation fails.

use std::convert::Infallible;
use std::ops::Deref;
use std::time::Duration;

use annulus::Node;
use annulus::clock::Now;
use annulus::config::{Config, StoreKind, StoreName};
use annulus::kv::{CasOutcome, Counter, LwwMap, MergeMap, Mergeable, Value};
use annulus::node::{Concern, NotOnDisks};
use annulus::testing::{Cluster, MemoryBackend};
use annulus_testkit::cluster::runtime_file::RuntimeFile;
use futures_util::{FutureExt as _, StreamExt as _};
use tempfile::TempDir;

type Map = LwwMap<u32>;

const KEY: &str = "map/key";
const SECOND: Duration = Duration::from_secs(1);
const MILLISECOND: Duration = Duration::from_millis(1);

/// Three durable nodes, between which a message takes a tenth of a second.
struct Fleet {
    cluster: Cluster,
    central: MemoryBackend,
    _directory: TempDir,
}

impl Deref for Fleet {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl Fleet {
    fn new() -> Self {
        Self::with(|config| config.kv.set_store(StoreKind::Memberlist))
    }

    fn with(configure: impl Fn(&mut Config) + 'static) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().to_owned();
        let central = MemoryBackend::default();
        let builder = Cluster::builder(3).backend("central", central.clone()).configure(move |number, config| {
            config.rings[0].num_tokens = 4;
            config.node.data_dir = root.join(number.to_string()).display().to_string();
            configure(config);
            config.memberlist.durable = config.kv.names().contains(&StoreKind::Memberlist.into());
        });
        let builder = builder.build_with(|_, builder| {
            builder.values::<Map>("map/").values::<Counter>("counter/").values::<MergeMap<Counter>>("nested/")
        });
        let cluster = builder.start();
        cluster.delay(&[0], &[1, 2], SECOND / 10);
        cluster.delay(&[1], &[2], SECOND / 10);
        Self { cluster, central, _directory: directory }
    }

    /// Two stores, of which gossip is the primary.
    fn flipped(file: &RuntimeFile) -> Self {
        let path = file.path();
        Self::with(move |config| {
            config.kv.set_multi(central(), StoreKind::Memberlist);
            config.runtime_config.file.push(path.clone());
        })
    }

    fn update<T>(&self, node: usize, key: &str, change: impl Fn(&mut T, Now) + Sync) -> CasOutcome
    where
        T: Mergeable + Default,
    {
        self.advance(MILLISECOND);
        let now = self.node(node).now();
        let change = |value: &mut T| {
            change(value, now);
            Ok::<_, Infallible>(())
        };
        self.run(annulus::kv::Kv::new(self.node(node).store(), "").update(key, change)).unwrap()
    }

    fn put(&self, node: usize, entry: &str) -> CasOutcome {
        self.update(node, KEY, |map: &mut Map, now| map.insert(now, entry, 1))
    }

    fn remove(&self, node: usize, entry: &str) -> CasOutcome {
        self.update(node, KEY, |map: &mut Map, now| assert_eq!(map.remove(now, entry), None))
    }

    fn delete(&self, node: usize, key: &str) {
        self.advance(MILLISECOND);
        self.run(self.node(node).store().delete(key)).unwrap();
    }

    fn on_disks(&self, node: usize, key: &str) -> Result<Vec<String>, NotOnDisks> {
        self.run(self.node(node).confirm_on_disks(key, Concern::majority_of(3), 5 * SECOND))
    }

    fn entries(&self, node: &Node) -> Option<Vec<String>> {
        let map = self.run(node.kv::<Map>("map/").get("key")).unwrap()?;
        Some(map.iter().map(|(name, _)| name.to_owned()).collect())
    }

    #[track_caller]
    fn assert_settles_on(&self, expected: Option<&[&str]>) {
        self.advance(20 * SECOND);
        for node in self.nodes() {
            let expected = expected.map(|names| names.iter().map(|name| (*name).to_owned()).collect());
            assert_eq!(self.entries(node), expected, "{}", node.id());
        }
    }

    /// Checks that the central store has the same entries, through a node that reads only that store.
    #[track_caller]
    fn assert_mirrored(&self) {
        let builder = Cluster::builder(1).backend("central", self.central.clone());
        let reader = builder
            .configure(|_, config| {
                config.kv.prefix = "reader/".into();
                config.set_root("");
            })
            .start();
        let map = reader.run(reader.node(0).kv::<Map>("map/").get("key")).unwrap().unwrap_or_default();
        let mirrored: Vec<_> = map.iter().map(|(name, _)| name.to_owned()).collect();
        assert_eq!(mirrored, self.entries(self.node(0)).unwrap_or_default());
    }

    fn restart_all(&mut self) {
        (0..3).for_each(|node| self.cluster.kill(node));
        self.heal();
        (0..3).for_each(|node| self.cluster.restart(node));
    }
}

fn central() -> StoreName {
    "central".parse().unwrap()
}

fn flipped_file() -> RuntimeFile {
    RuntimeFile::new("multi_kv_config:\n  primary: memberlist\n  mirror_enabled: true\n")
}

/// Runs changes that miss each other, and calls `check` after each has settled.
fn race(fleet: &Fleet, check: impl Fn()) {
    let settles_on = |expected| {
        fleet.assert_settles_on(expected);
        check();
    };
    fleet.put(0, "old");
    settles_on(Some(&["old"]));

    fleet.put(1, "earlier");
    fleet.delete(0, KEY);
    fleet.put(1, "later");
    settles_on(Some(&["later"]));

    fleet.put(0, "granted");
    assert!(matches!(fleet.remove(1, "granted"), CasOutcome::Unchanged));
    settles_on(Some(&["later"]));

    fleet.delete(0, KEY);
    fleet.put(1, "between");
    fleet.delete(2, KEY);
    settles_on(None);

    fleet.put(0, "created");
    fleet.delete(1, KEY);
    settles_on(None);

    fleet.put(0, "first");
    fleet.delete(1, KEY);
    fleet.put(2, "third");
    settles_on(Some(&["third"]));

    fleet.delete(0, KEY);
    settles_on(None);
    fleet.put(0, "granted");
    assert!(matches!(fleet.remove(1, "granted"), CasOutcome::Unchanged));
    settles_on(Some(&[]));
}

#[test]
fn removing_an_absent_entry_creates_no_key_and_wakes_no_watcher_in_any_store() {
    for fleet in [Fleet::new(), Fleet::with(|config| config.kv.set_store(central()))] {
        assert!(matches!(fleet.remove(0, "absent"), CasOutcome::Unchanged));
        fleet.assert_settles_on(None);

        fleet.put(0, "kept");
        fleet.assert_settles_on(Some(&["kept"]));
        let mut watches = [0, 1].map(|node| fleet.node(node).kv::<Map>("map/").watch_key("key"));
        watches.iter_mut().for_each(|watch| _ = fleet.run(watch.next()));
        assert!(matches!(fleet.remove(0, "absent"), CasOutcome::Unchanged));
        fleet.assert_settles_on(Some(&["kept"]));
        assert!(watches.iter_mut().all(|watch| fleet.run(async { watch.next().now_or_never() }).is_none()));
    }
}

#[test]
fn a_delete_removes_the_entries_that_it_saw_whatever_their_clock() {
    for skew in [5_000, 600_000] {
        let fleet = Fleet::new();
        fleet.put(0, "old");
        fleet.advance(SECOND);
        fleet.skew(1, skew);
        fleet.put(1, "from a fast clock");
        fleet.advance(SECOND);
        fleet.delete(0, KEY);
        fleet.assert_settles_on(None);
    }
}

#[test]
fn a_key_that_is_created_after_a_delete_keeps_entries_with_old_stamps() {
    let fleet = Fleet::new();
    let mut imported = Map::new();
    imported.insert(fleet.node(0).now(), "imported", 1);
    fleet.advance(10 * SECOND);
    // Node 1 has not seen the delete, but it has no content from before it either.
    for node in [1, 0] {
        fleet.delete(0, KEY);
        fleet.advance(MILLISECOND);
        fleet.run(fleet.node(node).store().join(KEY, Value::new(imported.clone()))).unwrap();
        fleet.assert_settles_on(Some(&["imported"]));
    }
}

#[test]
fn a_confirmed_write_after_a_confirmed_delete_survives_a_partition_and_a_power_cut() {
    let mut fleet = Fleet::new();
    fleet.put(0, "old");
    fleet.advance(5 * SECOND);
    fleet.cut(&[2], &[0, 1]);
    fleet.delete(0, KEY);
    fleet.on_disks(0, KEY).unwrap();
    fleet.advance(2 * SECOND);

    fleet.heal();
    fleet.cut(&[0], &[1, 2]);
    fleet.put(2, "new");
    fleet.on_disks(2, KEY).unwrap();
    fleet.restart_all();
    fleet.assert_settles_on(Some(&["new"]));
}

#[test]
fn a_change_that_cannot_be_repeated_fails_its_confirmation() {
    let fleet = Fleet::new();
    let writer = fleet.node(1).writer();
    let count = || fleet.update(1, "counter/key", |counter: &mut Counter, _| counter.increment(writer, 1));
    let count_entry = || {
        fleet.update(1, "nested/key", |map: &mut MergeMap<Counter>, _| map.update("a", |one| one.increment(writer, 1)))
    };
    count();
    count_entry();
    fleet.advance(5 * SECOND);

    fleet.delete(0, "counter/key");
    count();
    assert!(matches!(fleet.on_disks(1, "counter/key"), Err(NotOnDisks::Discarded(_))));
    count();
    fleet.on_disks(1, "counter/key").unwrap();
    assert_eq!(fleet.run(fleet.node(1).kv::<Counter>("counter/").get("key")).unwrap().unwrap().value(), 1);

    fleet.update(0, "nested/key", |map: &mut MergeMap<Counter>, now| assert!(map.remove(now, "a")));
    let written = count_entry();
    let error = fleet.run(fleet.node(1).confirm("nested/key", &written, Concern::Nodes(3), 5 * SECOND)).unwrap_err();
    assert!(error.is_discarded, "{error}");
    assert!(matches!(fleet.on_disks(1, "nested/key"), Err(NotOnDisks::Discarded(_))));
    count_entry();
    fleet.on_disks(1, "nested/key").unwrap();
}

#[test]
fn a_later_creation_does_not_shield_content_without_stamps_from_a_delete() {
    let fleet = Fleet::new();
    let count = |node: usize, amount| {
        let writer = fleet.node(node).writer();
        fleet.update(node, "counter/key", |counter: &mut Counter, _| counter.increment(writer, amount));
    };
    count(0, 10);
    fleet.delete(0, "counter/key");
    count(1, 1);
    fleet.advance(20 * SECOND);
    for node in fleet.nodes() {
        assert_eq!(fleet.run(node.kv::<Counter>("counter/").get("key")).unwrap().unwrap().value(), 1);
    }
}

#[test]
fn a_change_that_a_later_one_has_replaced_is_confirmed() {
    let fleet = Fleet::new();
    let written = fleet.put(1, "replaced");
    fleet.delete(0, KEY);
    fleet.run(fleet.node(1).confirm(KEY, &written, Concern::Nodes(3), 5 * SECOND)).unwrap();
    fleet.on_disks(1, KEY).unwrap();
    fleet.assert_settles_on(None);
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn a_migration_mirrors_the_same_result() {
        let file = flipped_file();
        let fleet = Fleet::flipped(&file);
        race(&fleet, || fleet.assert_mirrored());
    }

    #[test]
    fn the_later_of_two_changes_wins() {
        race(&Fleet::new(), || ());
    }

    #[test]
    fn a_write_that_was_cut_off_for_too_long_is_discarded_and_not_confirmed() {
        let fleet = Fleet::new();
        fleet.put(0, "old");
        fleet.advance(5 * SECOND);
        fleet.cut(&[2], &[0, 1]);
        fleet.delete(0, KEY);
        let written = fleet.put(2, "cut off");
        fleet.advance(40 * SECOND);
        fleet.heal();
        fleet.advance(40 * SECOND);
        fleet.assert_settles_on(None);
        assert_eq!(fleet.on_disks(2, KEY), Err(NotOnDisks::Discarded(KEY.to_owned())));

        fleet.put(2, "again");
        fleet.on_disks(2, KEY).unwrap();
        let error = fleet.run(fleet.node(2).confirm(KEY, &written, Concern::Nodes(2), SECOND)).unwrap_err();
        assert!(error.is_discarded, "{error}");
    }

    #[test]
    fn a_restore_brings_no_entries_from_before_a_delete() {
        let file = flipped_file();
        let mut fleet = Fleet::flipped(&file);
        fleet.put(0, "old");
        fleet.advance(5 * SECOND);
        fleet.central.set_available(false);
        fleet.delete(0, KEY);
        fleet.put(0, "new");
        fleet.on_disks(0, KEY).unwrap();

        (0..3).for_each(|node| fleet.cluster.kill(node));
        fleet.central.set_available(true);
        (0..3).for_each(|node| fleet.cluster.restart(node));
        fleet.assert_settles_on(Some(&["new"]));
    }
}
