//! Checks that the files of a durable node open whole.
//!
//! `tests/releases/COMMIT/disks` holds the output of [`record`] at that commit. The files are compressed with gzip,
//! because a database consists mostly of free pages.

use std::fs;
use std::path::Path;

use annulus::JSON_PREFIX;
use annulus::kv::{Counter, LwwMap, LwwRegister, LwwSet, MergeMap, Mergeable};
use annulus_testkit::checks::releases::{recording, released};
use annulus_testkit::cluster::disk_fleet::keys_in;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::data::document;
use super::durable_fleet::{Fleet, HELD_PREFIXES, MINUTE, VALUES, WINDOW, pack, unpack};

/// The disk of node 0, which has every change.
const CURRENT: &str = "current.redb.gz";
/// The disk of node 1, which lacks the latest removals.
const BEHIND: &str = "behind.redb.gz";
/// The file in which node 2 set aside the prefix `map/`. It lacks removals that the cluster has forgotten.
const SET_ASIDE: &str = "set-aside.redb.gz";

impl Fleet {
    /// Removes the entry `name` from `map/a`, and deletes the key `map/NAME`.
    fn remove(&self, name: &str) {
        let node = self.cluster.node(0);
        let now = node.now();
        self.update("map/", "a", |map: &mut LwwMap<u32>| _ = map.remove(now, name));
        self.cluster.run(node.store().delete(&format!("map/{name}"))).unwrap();
    }

    fn read<T: Mergeable + Serialize + DeserializeOwned>(&self, number: usize, prefix: &str) -> T {
        let value = self.cluster.run(self.cluster.node(number).kv::<T>(prefix).get("a")).unwrap();
        value.unwrap_or_else(|| panic!("{prefix}a is missing"))
    }

    #[track_caller]
    fn assert_current_values(&self, number: usize) {
        assert_eq!(self.keys(number), ["map/a"]);
        assert_eq!(self.read::<LwwMap<u32>>(number, "map/").iter().collect::<Vec<_>>(), [("kept", &7)]);
        assert_eq!(self.read::<LwwMap<Value>>(number, JSON_PREFIX).get("document"), Some(&document()));
        assert_eq!(self.read::<LwwSet>(number, "set/").iter().collect::<Vec<_>>(), ["kept"]);
        assert_eq!(self.read::<Counter>(number, "counter/").value(), 7);
        assert_eq!(self.read::<LwwRegister<String>>(number, "register/").get().unwrap(), "latest");
        assert_eq!(self.read::<MergeMap<Counter>>(number, "nested/").get("hits").unwrap().value(), 5);
    }

    /// Returns the codes of a node's problems and notices that are about disks.
    fn disk_findings(&self, number: usize) -> Vec<String> {
        let node = self.cluster.node(number);
        let problems = self.cluster.run(async { node.problems() });
        let notices = self.cluster.run(async { node.verdict() }).notices;
        let codes = problems.iter().map(|problem| problem.code.to_string());
        let codes = codes.chain(notices.iter().map(|notice| notice.code.to_string()));
        codes.filter(|code| code.starts_with("disk_")).collect()
    }
}

/// Writes every type of value, and removes entries and keys at three ages: forgotten, old and recent.
fn record(fixture: &Path) {
    let mut fleet = Fleet::for_recording(3);
    let now = fleet.cluster.node(0).now();
    let writer = fleet.cluster.node(0).writer().clone();
    fleet.update(JSON_PREFIX, "a", |map: &mut LwwMap<Value>| map.insert(now, "document", document()));
    fleet.update("map/", "a", |map: &mut LwwMap<u32>| map.insert(now, "kept", 7));
    fleet.update("set/", "a", |set: &mut LwwSet| set.insert(now, "kept"));
    fleet.update("counter/", "a", |counter: &mut Counter| counter.increment(&writer, 10));
    fleet.update("counter/", "a", |counter: &mut Counter| counter.decrement(&writer, 3));
    fleet.update("register/", "a", |register: &mut LwwRegister<String>| register.set(now, "latest".to_owned()));
    fleet.update("nested/", "a", |map: &mut MergeMap<Counter>| map.update("hits", |hits| hits.increment(&writer, 5)));
    for name in ["forgotten", "old", "recent"] {
        fleet.update("map/", "a", |map: &mut LwwMap<u32>| map.insert(now, name, 8));
        fleet.update("map/", name, |map: &mut LwwMap<u32>| map.insert(now, "entry", 9));
    }
    fleet.cluster.advance(MINUTE);

    fleet.cluster.kill(2);
    fleet.remove("forgotten");
    fleet.cluster.advance(2 * WINDOW);
    fleet.cluster.restart(2);
    fleet.cluster.advance(MINUTE);

    fleet.cluster.kill(1);
    fleet.remove("old");
    fleet.cluster.advance(4 * MINUTE);
    fleet.remove("recent");
    fleet.cluster.advance(MINUTE / 4);
    fleet.cluster.kill(0);
    fleet.cluster.kill(2);

    // Each prefix is set aside in a file of its own.
    let files = fs::read_dir(fleet.data_dir(2)).unwrap().map(Result::unwrap);
    let mut files = files.filter(|file| file.file_name().to_string_lossy().starts_with("values-"));
    let set_aside = files.find(|file| keys_in(&file.path()).contains(&"map/a".to_owned())).unwrap();
    fleet.save_time(fixture);
    pack(&fleet.data_dir(0).join(VALUES), &fixture.join(CURRENT));
    pack(&fleet.data_dir(1).join(VALUES), &fixture.join(BEHIND));
    pack(&set_aside.path(), &fixture.join(SET_ASIDE));
    fs::copy(fleet.data_dir(0).join(HELD_PREFIXES), fixture.join(HELD_PREFIXES)).unwrap();
}

#[test]
fn released_disks_keep_their_values_tombstones_and_marks() {
    if let Some(fixture) = recording("disks") {
        record(&fixture);
    }
    for fixture in released("disks") {
        let mut fleet = Fleet::after(&fixture, 3);
        fleet.start_with(0, &fixture.join(CURRENT));
        fleet.assert_current_values(0);

        // Only the tombstones on the first disk can remove the values that this one still has.
        fleet.start_with(1, &fixture.join(BEHIND));
        fleet.assert_current_values(1);
        // Since format 6, the first disk has a roster of nodes 0 and 2, so nodes 0 and 1 are no majority.
        let has_roster = fixture.with_file_name("doubts").exists();
        let expected: &[&str] = if has_roster { &["disk_unchecked"] } else { &[] };
        assert_eq!(fleet.disk_findings(1), expected);

        // Only the marks on the other disks show that the cluster has all changes of this one.
        fleet.start_with(2, &fixture.join(SET_ASIDE));
        fleet.assert_current_values(2);
        // Since format 7, the roster counts the disk that replaced this one, and not the name of node 2.
        let counts_disks = fixture.with_file_name("rosters").exists();
        let expected: &[&str] = if counts_disks { &["disk_replaced", "disk_unchecked"] } else { &["disk_replaced"] };
        assert_eq!(fleet.disk_findings(2), expected);
    }
}

#[test]
fn a_file_that_a_release_set_aside_is_read_whole() {
    for fixture in released("disks") {
        let file = tempfile::NamedTempFile::new().unwrap();
        unpack(&fixture.join(SET_ASIDE), file.path());
        assert_eq!(keys_in(file.path()), ["map/a", "map/forgotten", "map/old", "map/recent"]);
    }
}

#[test]
fn the_held_prefixes_that_a_release_saved_reveal_a_loss() {
    for fixture in released("disks") {
        let mut fleet = Fleet::after(&fixture, 3);
        fs::copy(fixture.join(HELD_PREFIXES), fleet.data_dir(0).join(HELD_PREFIXES)).unwrap();
        fleet.cluster.restart(0);
        fleet.cluster.advance(2 * MINUTE);

        let problems = fleet.cluster.run(async { fleet.cluster.node(0).problems() });
        let lost = problems.iter().filter(|problem| problem.code == "values_lost");
        let mut prefixes: Vec<_> = lost.map(|problem| problem.subject.as_str()).collect();
        prefixes.sort_unstable();
        assert_eq!(prefixes, [JSON_PREFIX, "counter/", "map/", "nested/", "register/", "set/"]);
    }
}
