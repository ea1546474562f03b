//! Checks that a node acts on the empty files that a release left beside `values.redb`.
//!
//! `tests/releases/COMMIT/markers` holds three data directories. `incomplete` is from a node that stopped on a full
//! disk, `complete` from its peer, and `unsynced` from a node that stopped after a failed sync.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use annulus_core::wording::rfc3339;
use annulus_testkit::checks::releases::{recording, released};
use annulus_testkit::faults::device::SimulatedDevice;

use super::durable_fleet::{DOUBTS, Fleet, HELD_PREFIXES, PACKED_VALUES, VALUES, pack, unpack};

const COMPLETE: &str = "values.complete";
const INCOMPLETE: &str = "values.incomplete";
const UNSYNCED: &str = "values.unsynced";

/// The modification time of [`INCOMPLETE`], which Git does not keep.
const UNSAVED_AT: &str = "unsaved-at-ms.txt";

fn copy_small_files(from: &Path, to: &Path) {
    for name in [COMPLETE, INCOMPLETE, UNSYNCED, DOUBTS, HELD_PREFIXES] {
        if from.join(name).exists() {
            fs::copy(from.join(name), to.join(name)).unwrap();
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

fn keys(fleet: &Fleet) -> Vec<String> {
    fleet.cluster.run(fleet.cluster.node(0).store().list("map/")).unwrap()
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
    assert_eq!(keys(&fleet), ["map/a", "map/b", "map/large"]);
}

fn assert_unsynced_file_is_replaced(folder: &Path) {
    let mut fleet = Fleet::after(folder, 1);
    restore(folder, &fleet.data_dir(0));
    let original = File::open(fleet.data_dir(0).join(VALUES)).unwrap();
    fleet.start(&[0]);
    assert_eq!(original.metadata().unwrap().nlink(), 0, "the node still uses the file whose sync failed");
    assert!(!fleet.data_dir(0).join(UNSYNCED).exists());
    assert_eq!(keys(&fleet), ["map/a", "map/b"]);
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
