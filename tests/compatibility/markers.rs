//! Checks that a node acts on the empty files that a release left beside `values.redb`.
//!
//! `tests/releases/COMMIT/markers` holds three data directories. `incomplete` is from a node that stopped on a full
//! disk, `complete` from its peer, and `unsynced` from a node that stopped after a failed sync.
//!
//! Since format 7, a node can also leave these marks by deleting a file. `sentinels` holds such directories.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use annulus::Config;
use annulus::testing::RING;
use annulus_core::wording::rfc3339;
use annulus_testkit::checks::releases::{recording, released};
use annulus_testkit::faults::device::{FileSystem, SimulatedDevice};

use super::durable_fleet::{DOUBTS, Fleet, HELD_PREFIXES, MINUTE, PACKED_VALUES, VALUES, pack, unpack};

const COMPLETE: &str = "values.complete";
const INCOMPLETE: &str = "values.incomplete";
const UNSYNCED: &str = "values.unsynced";
const SAVED: &str = "values.saved";
const SYNCED: &str = "values.synced";
const TOKENS: &str = "tokens.json";
const READ_ONLY: &str = "tokens.json.read-only";

/// The modification time of [`INCOMPLETE`], which Git does not keep.
const UNSAVED_AT: &str = "unsaved-at-ms.txt";

fn copy_small_files(from: &Path, to: &Path) {
    let prefixes = [COMPLETE, INCOMPLETE, UNSYNCED, SAVED, SYNCED, TOKENS, DOUBTS, HELD_PREFIXES];
    for file in fs::read_dir(from).unwrap() {
        let name = file.unwrap().file_name().into_string().unwrap();
        if prefixes.iter().any(|prefix| name.starts_with(prefix)) && !name.ends_with("lock") {
            fs::copy(from.join(&name), to.join(&name)).unwrap();
        }
    }
}

fn save(fleet: &Fleet, number: usize, folder: &Path) {
    let data_dir = fleet.data_dir(number);
    fleet.save_time(folder);
    pack(&data_dir.join(VALUES), &folder.join(PACKED_VALUES));
    copy_small_files(&data_dir, folder);
    if let Ok(marker) = fs::metadata(data_dir.join(INCOMPLETE)) {
        let time = marker.modified().unwrap().duration_since(UNIX_EPOCH).unwrap();
        fs::write(folder.join(UNSAVED_AT), format!("{}\n", time.as_millis())).unwrap();
    }
}

fn unsaved_at(folder: &Path) -> u64 {
    fs::read_to_string(folder.join(UNSAVED_AT)).unwrap().trim().parse().unwrap()
}

fn restore(folder: &Path, data_dir: &Path) {
    unpack(&folder.join(PACKED_VALUES), &data_dir.join(VALUES));
    copy_small_files(folder, data_dir);
    if let Ok(marker) = File::open(data_dir.join(INCOMPLETE)) {
        marker.set_modified(UNIX_EPOCH + Duration::from_millis(unsaved_at(folder))).unwrap();
    }
}

fn record_full_disk(fixture: &Path) {
    let device = SimulatedDevice::new(0);
    let mut fleet = Fleet::for_recording_on(device.clone(), 2).filled();
    fleet.overflow(&device);
    fleet.kill(&[0, 1]);
    save(&fleet, 0, &fixture.join("incomplete"));
    save(&fleet, 1, &fixture.join("complete"));
}

fn record_failed_sync(folder: &Path) {
    let device = SimulatedDevice::new(0);
    let mut fleet = Fleet::for_recording_on(device.clone(), 1).filled();
    device.fail_sync_after(0);
    fleet.insert("a", "late");
    fleet.cluster.until("the sync fails", || fleet.data_dir(0).join(UNSYNCED).exists());
    fleet.kill(&[0]);
    save(&fleet, 0, folder);
}

fn assert_doubt_lasts_until_a_complete_disk_is_loaded(fixture: &Path) {
    let incomplete = fixture.join("incomplete");
    let mut fleet = Fleet::after(&incomplete, 2);
    restore(&incomplete, &fleet.data_dir(0));
    fleet.start(&[0]);
    let problem = fleet.problem("values_lost").expect("the marker raises a doubt");
    assert!(problem.contains(&rfc3339(unsaved_at(&incomplete))), "{problem}");

    // Only the copies in `held-prefixes.json` and the run on this disk show that it has the unsaved change.
    restore(&fixture.join("complete"), &fleet.data_dir(1));
    fleet.start(&[1]);
    assert_eq!(fleet.problem("values_lost"), None);
    assert_eq!(fleet.keys(0), ["map/a", "map/b", "map/large"]);
}

fn assert_unsynced_file_is_replaced(folder: &Path) {
    let mut fleet = Fleet::after(folder, 1);
    restore(folder, &fleet.data_dir(0));
    let original = File::open(fleet.data_dir(0).join(VALUES)).unwrap();
    fleet.start(&[0]);
    assert_eq!(original.metadata().unwrap().nlink(), 0, "the node still uses the file whose sync failed");
    assert!(!fleet.data_dir(0).join(UNSYNCED).exists());
    assert_eq!(fleet.keys(0), ["map/a", "map/b"]);
}

#[test]
fn released_markers_reveal_unsaved_changes_and_failed_syncs() {
    if let Some(fixture) = recording("markers") {
        record_full_disk(&fixture);
        record_failed_sync(&fixture.join("unsynced"));
    }
    for fixture in released("markers") {
        assert_doubt_lasts_until_a_complete_disk_is_loaded(&fixture);
        assert_unsynced_file_is_replaced(&fixture.join("unsynced"));
    }
}

fn with_tokens_file(config: &mut Config) {
    config.rings[0].tokens_file_path = format!("{}/{TOKENS}", config.node.data_dir);
}

fn record_sentinels(fixture: &Path) {
    let device = SimulatedDevice::with(FileSystem::CopyOnWrite, 0);
    let mut fleet = Fleet::for_recording_on(device.clone(), 1).filled();
    fleet.overflow(&device);
    fleet.kill(&[0]);
    save(&fleet, 0, &fixture.join("unsaved"));

    let device = SimulatedDevice::with(FileSystem::CopyOnWrite, 0);
    let mut fleet = Fleet::for_recording_on(device.clone(), 1).filled();
    device.fill_at_next_sync();
    fleet.insert("a", "late");
    fleet.cluster.until("the sync fails", || !fleet.data_dir(0).join(SYNCED).exists());
    fleet.kill(&[0]);
    save(&fleet, 0, &fixture.join("unsynced"));

    let mut fleet = Fleet::for_recording(1).filled();
    fleet.kill(&[0]);
    fleet.configure.set(with_tokens_file);
    fleet.start(&[0]);
    fleet.cluster.run(fleet.cluster.node(0).ring(RING).unwrap().set_read_only(true)).unwrap();
    fleet.cluster.advance(MINUTE);
    fleet.kill(&[0]);
    save(&fleet, 0, &fixture.join("intact"));
}

/// Starts a node on a recorded directory without the `deleted` files. Returns the codes of its problems about files.
fn problems_at_start(folder: &Path, deleted: &[&str]) -> Vec<&'static str> {
    let mut fleet = Fleet::after(folder, 1);
    restore(folder, &fleet.data_dir(0));
    for name in deleted {
        fs::remove_file(fleet.data_dir(0).join(name)).unwrap();
    }
    fleet.configure.set(with_tokens_file);
    fleet.start(&[0]);
    let codes = ["values_lost", "tokens_file_not_used", "read_only_file_not_used"];
    codes.into_iter().filter(|code| fleet.problem(code).is_some()).collect()
}

#[test]
fn released_sentinels_reveal_unsaved_changes_failed_syncs_and_outdated_files() {
    if let Some(fixture) = recording("sentinels") {
        record_sentinels(&fixture);
    }
    for fixture in released("sentinels") {
        assert_eq!(problems_at_start(&fixture.join("unsaved"), &[]), ["values_lost"]);
        assert_unsynced_file_is_replaced(&fixture.join("unsynced"));

        let intact = fixture.join("intact");
        assert_eq!(problems_at_start(&intact, &[]), [""; 0]);
        // A simulated device does not hold these files, so the test deletes them as a node on a full volume would.
        let outdated = [TOKENS, "tokens.json.saved", READ_ONLY, "tokens.json.read-only.saved"];
        assert_eq!(problems_at_start(&intact, &outdated), ["tokens_file_not_used", "read_only_file_not_used"]);
    }
}
