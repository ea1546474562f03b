//! Disks with the included store that are restored together with their records.

use annulus::rows::RowsErrorKind::Unavailable;
use annulus::rows::RowsHealth;
use annulus_testkit::rows::{MemoryDisk, TestRow};

use super::fleet::{Fleet, SECOND, assert_contains, assert_fails, central, included};

fn newer() -> Vec<TestRow> {
    Fleet::data().into_iter().map(|row| TestRow { version: 2, ..row }).collect()
}

/// Writes rows, and lets the members read each other's logs.
fn write(fleet: &Fleet, rows: &[TestRow]) {
    fleet.put(0, rows).unwrap();
    fleet.cluster.advance(12 * SECOND);
}

fn filled() -> Fleet {
    let fleet = Fleet::on_disks(central(3), included(3));
    fleet.settle();
    write(&fleet, &Fleet::data());
    fleet
}

fn restore(fleet: &mut Fleet, snapshots: Vec<MemoryDisk>) {
    (0..snapshots.len()).for_each(|number| fleet.cluster.kill(number));
    for (number, snapshot) in snapshots.into_iter().enumerate() {
        fleet.attach(number, snapshot);
        fleet.cluster.restart(number);
    }
}

fn snapshots(fleet: &Fleet, count: usize) -> Vec<MemoryDisk> {
    (0..count).map(|number| fleet.disk(number).snapshot()).collect()
}

#[test]
fn a_restored_disk_takes_a_new_id_and_is_ready_only_with_the_later_rows() {
    let mut fleet = filled();
    for rows in [newer(), vec![TestRow::new("alice", 1)]] {
        let ids = fleet.disk_ids(1);
        let snapshot = snapshots(&fleet, 1);
        write(&fleet, &rows);
        restore(&mut fleet, snapshot);
        fleet.cluster.until("it is ready", || fleet.cluster.node(0).ready().is_ok());
        assert!(rows.iter().all(|row| fleet.copies(row) == 3));
        assert!(fleet.disk_ids(1)[0] != ids[0] && fleet.disk_ids(1)[1..] == ids[1..]);
        fleet.settle();
    }
}

#[test]
fn two_restored_disks_serve_no_old_rows_and_need_an_accepted_loss() {
    let mut fleet = filled();
    let ids = fleet.disk_ids(2);
    let snapshots = snapshots(&fleet, 2);
    write(&fleet, &newer());
    restore(&mut fleet, snapshots);
    fleet.cluster.advance(5 * SECOND);
    assert_fails(fleet.get(0, "row-0"), Unavailable, "it has another disk");
    assert_contains(fleet.wait_for(2, |status| status.health == RowsHealth::Failing).summary, "accept-loss");

    fleet.cluster.run(fleet.rows(2).accept_loss(&ids[..2])).unwrap();
    fleet.settle();
    assert_eq!(fleet.all(0), newer());
    fleet.wait_for_copies(&newer());
}

#[test]
fn crashes_and_a_copy_of_all_disks_at_one_moment_change_no_id() {
    let mut fleet = filled();
    let ids = fleet.disk_ids(0);
    for number in [0, 1, 1, 2] {
        fleet.put(0, &newer()).unwrap();
        fleet.replace_disk(number, fleet.disk(number));
        fleet.settle();
    }
    let snapshots = snapshots(&fleet, 3);
    write(&fleet, &[TestRow::new("alice", 1)]);
    restore(&mut fleet, snapshots);
    fleet.settle();
    assert_eq!(fleet.disk_ids(0), ids);
    assert_eq!(fleet.all(0), newer());
}
