//! Rows that merging makes larger than 4 MiB.

use annulus::rows::RowsErrorKind::BadRow;
use annulus::rows::ShardSizes;
use annulus_testkit::rows::{MemoryDisk, TestRow};

use super::fleet::{Fleet, TENANT, assert_contains, central, included};

fn union(parts: impl IntoIterator<Item = u8>) -> TestRow {
    parts.into_iter().fold(TestRow::new("union", 1), TestRow::with_part)
}

/// Compares without printing megabytes.
#[track_caller]
fn assert_read(fleet: &Fleet, number: usize, expected: &TestRow) {
    let found = fleet.get(number, "union").unwrap().unwrap();
    assert!(found == *expected, "it has the parts {:?}", found.parts.keys());
}

#[test]
fn the_included_store_refuses_growth_beyond_the_limit_and_accepts_a_deletion() {
    let fleet = Fleet::on_disks(central(3), included(3));
    (0..4).for_each(|part| fleet.put(0, &[union([part])]).unwrap());
    let refusal = fleet.put(0, &[union([4])]).unwrap_err();
    assert_eq!((refusal.kind(), refusal.is_invalid_request()), (BadRow, true));
    assert_contains(refusal, "more than the limit of 4194304");
    assert_read(&fleet, 1, &union(0..4));

    let deletion = TestRow::new("union", 2).deleted();
    fleet.put(0, std::slice::from_ref(&deletion)).unwrap();
    assert_read(&fleet, 1, &deletion);
    fleet.settle();
}

#[test]
fn a_row_that_has_grown_in_other_stores_is_read_and_copied_to_the_included_one() {
    let mut fleet = Fleet::filled(central(3));
    (0..5).for_each(|part| fleet.put(0, &[union([part])]).unwrap());
    assert_read(&fleet, 1, &union(0..5));

    fleet.replace_disk(2, MemoryDisk::included());
    fleet.settle();
    assert_eq!(fleet.copies(&union(0..5)), 3);
    assert_eq!(fleet.all(2).len(), Fleet::data().len() + 1);
}

#[test]
fn sweeps_deliver_versions_whose_union_is_beyond_the_limit() {
    let disks = Vec::from_iter(included(4));
    // One of the four is no replica, and has a part that the others lack.
    for (number, disk) in (0..).zip(&disks) {
        disk.insert(TENANT, [union((4..8).chain([number]))]);
    }
    let fleet = Fleet::on_disks(central(4), disks);
    fleet.cluster.run(fleet.rows(0).found(ShardSizes::default())).unwrap();
    assert_read(&fleet, 0, &union(0..8));
    assert_eq!((0..4).map(|number| fleet.disk(number).row_count()).sum::<usize>(), 3);
}
