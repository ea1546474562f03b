//! Checks that a disk keeps its place in the roster, and remembers its founders and that it was passed on.
//!
//! `tests/releases/COMMIT/founders` and each folder in `rosters` hold the disks of one fleet, by their node's number.

use std::fs;
use std::path::{Path, PathBuf};

use annulus_testkit::checks::releases::{recording, released};
use reqwest::Method;

use super::durable_fleet::{Fleet, MINUTE, VALUES, WINDOW, pack};

/// More than the number of disks whose changes the members remember.
const VISITORS: usize = 260;

fn disk(fixture: &Path, number: usize) -> PathBuf {
    fixture.join(format!("{number}.redb.gz"))
}

fn save(fleet: &Fleet, nodes: usize, fixture: &Path) {
    fleet.save_time(fixture);
    for number in 0..nodes {
        pack(&fleet.data_dir(number).join(VALUES), &disk(fixture, number));
    }
}

/// Records two nodes that have started under new names, so that only the first ids of their disks match the roster.
fn record_renamed(fixture: &Path) {
    let mut fleet = Fleet::for_recording(2).filled();
    fleet.kill(&[0, 1]);
    fleet.configure.set(|config| config.node.id.insert_str(0, "renamed-"));
    fleet.start(&[0, 1]);
    fleet.kill(&[0, 1]);
    save(&fleet, 2, fixture);
}

#[test]
fn released_disks_count_in_their_roster_under_any_name() {
    if let Some(fixture) = recording("rosters/renamed") {
        record_renamed(&fixture);
    }
    for fixture in released("rosters/renamed") {
        let mut fleet = Fleet::after(&fixture, 2);
        fleet.start_with(0, &disk(&fixture, 0));
        fleet.cluster.advance(2 * MINUTE);
        let problem = fleet.problem("export_blocked").expect("one of two disks is no majority");
        assert!(problem.contains("node-1"), "{problem}");

        fleet.start_with(1, &disk(&fixture, 1));
        assert_eq!(fleet.problem("export_blocked"), None);
        assert!(fleet.request(Method::GET, "/api/v1/export", "").contains("map/b"));
    }
}

/// Records two nodes that have forgotten both the delete of `map/b` and the disk of node 2, which left before it.
fn record_passed_on(fixture: &Path) {
    let mut fleet = Fleet::for_recording(3).filled();
    assert!(fleet.cluster.leave(2).is_empty());
    fleet.cluster.run(fleet.cluster.node(0).store().delete("map/b")).unwrap();

    let visitor = fleet.cluster.add();
    for _ in 0..VISITORS {
        fleet.insert_on(visitor, "a", "kept");
        fleet.cluster.leave(visitor);
        fs::remove_dir_all(fleet.data_dir(visitor)).unwrap();
        fleet.cluster.restart(visitor);
    }
    fleet.cluster.leave(visitor);
    fleet.cluster.advance(2 * WINDOW);
    fleet.kill(&[0, 1]);
    save(&fleet, 3, fixture);
}

#[test]
fn released_disks_that_were_passed_on_revive_nothing() {
    if let Some(fixture) = recording("rosters/handed-over") {
        record_passed_on(&fixture);
    }
    for fixture in released("rosters/handed-over") {
        let mut fleet = Fleet::after(&fixture, 3);
        for number in 0..3 {
            fleet.start_with(number, &disk(&fixture, number));
        }
        assert_eq!(fleet.keys(2), ["map/a"]);
        assert_eq!(fleet.problem("disk_outdated"), None);
    }
}

/// Records a node whose peers were killed just before the first write, so that they could not found a roster.
fn record_founders(fixture: &Path) {
    let mut fleet = Fleet::for_recording(3);
    fleet.kill(&[1, 2]);
    fleet.insert("a", "kept");
    fleet.cluster.advance(MINUTE);
    fleet.kill(&[0]);
    save(&fleet, 1, fixture);
}

#[test]
fn released_disks_without_a_roster_wait_for_their_founders() {
    if let Some(fixture) = recording("founders") {
        record_founders(&fixture);
    }
    for fixture in released("founders") {
        let mut fleet = Fleet::after(&fixture, 3);
        fleet.start_with(0, &disk(&fixture, 0));
        fleet.cluster.advance(2 * MINUTE);
        let problem = fleet.problem("export_blocked").expect("one of three founders is no majority");
        assert!(problem.contains("node-1") && problem.contains("node-2"), "{problem}");

        fleet.start(&[1, 2]);
        assert_eq!(fleet.problem("export_blocked"), None);
        assert!(fleet.request(Method::GET, "/api/v1/export", "").contains("map/a"));
    }
}
