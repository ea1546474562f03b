//! Requests that share messages, and reads that ask only a majority.

use std::time::Duration;

use annulus::rows::RowKey;
use annulus::rows::RowsErrorKind::Unavailable;
use annulus_testkit::rows::{DiskCounts, DiskState, MemoryDisk, TestRow};
use futures_util::future::{join, join_all};

use super::fleet::{Fleet, SECOND, TENANT, assert_fails, central, included, with_gateway};

const GATEWAY: usize = 3;

fn fleet_on(disks: impl IntoIterator<Item = MemoryDisk>) -> Fleet {
    let fleet = Fleet::on_disks(with_gateway(central(4), GATEWAY), disks);
    fleet.settle();
    fleet
}

fn total(fleet: &Fleet, count: fn(DiskCounts) -> u64) -> u64 {
    (0..3).map(|number| count(fleet.disk(number).counts())).sum()
}

fn put_all(fleet: &Fleet, rows: &[TestRow]) {
    let shop = fleet.rows(GATEWAY).tenant(TENANT);
    let puts = fleet.cluster.run(join_all(rows.chunks(1).map(|row| shop.put(row))));
    puts.into_iter().for_each(Result::unwrap);
}

fn get_all(fleet: &Fleet, rows: &[TestRow]) {
    let shop = fleet.rows(GATEWAY).tenant(TENANT);
    let found = fleet.cluster.run(join_all(rows.iter().map(|row| shop.get(RowKey::new(&row.name)))));
    assert!(Vec::from_iter(found.into_iter().map(|row| row.unwrap().unwrap())) == rows);
}

#[test]
fn waiting_requests_share_calls_to_the_store_and_a_get_reads_two_replicas() {
    let fleet = fleet_on(included(3));
    let rows = TestRow::many(200);
    put_all(&fleet, &rows);
    fleet.wait_for_copies(&rows);
    get_all(&fleet, &rows);
    assert_eq!(total(&fleet, |counts| counts.scanned), 2 * 200);
    let calls = total(&fleet, |counts| counts.calls);
    assert!(calls < 100, "{calls} calls");
}

#[test]
fn gets_whose_rows_exceed_one_message_all_succeed() {
    let fleet = fleet_on([MemoryDisk::included(), MemoryDisk::new(), MemoryDisk::included()]);
    let rows = Vec::from_iter(TestRow::many(30).into_iter().map(|row| row.padded(900_000)));
    fleet.put(GATEWAY, &rows).unwrap();
    get_all(&fleet, &rows);
}

#[test]
fn requests_in_one_message_keep_their_own_errors_and_deadlines() {
    let fleet = fleet_on(included(3));
    let shop = fleet.rows(GATEWAY).tenant(TENANT);
    (0..4).for_each(|part| fleet.put(GATEWAY, &[TestRow::new("union", 1).with_part(part)]).unwrap());
    let mut rows = TestRow::many(9);
    rows[5] = TestRow::new("union", 1).padded(300_000);
    let puts = fleet.cluster.run(join_all(rows.chunks(1).map(|row| shop.put(row))));
    assert!(puts.iter().enumerate().all(|(index, put)| put.is_err() == (index == 5)), "{puts:?}");

    let set_state = |state| (0..3).for_each(|number| fleet.disk(number).set_state(state));
    set_state(DiskState::Hanging);
    let patient = join_all(rows[..5].chunks(1).map(|row| shop.put(row)));
    let put = fleet.rows(GATEWAY).with_timeout(SECOND).tenant(TENANT).put(&rows[..1]);
    let hasty = async {
        let result = put.await;
        set_state(DiskState::Working);
        result
    };
    let (patient, hasty) = fleet.cluster.run(join(patient, hasty));
    assert_fails(hasty, Unavailable, "deadline");
    patient.into_iter().for_each(Result::unwrap);
}

#[test]
fn a_frozen_replica_delays_a_get_by_a_few_milliseconds() {
    let fleet = fleet_on(included(3));
    fleet.put(GATEWAY, &Fleet::data()).unwrap();
    fleet.wait_for_copies(&Fleet::data());
    let shop = fleet.rows(GATEWAY).tenant(TENANT);
    let longest_get = || {
        let timed = async |row: TestRow| {
            let began = tokio::time::Instant::now();
            assert_eq!(shop.get(RowKey::new(&row.name)).await, Ok(Some(row)));
            began.elapsed()
        };
        Fleet::data().into_iter().map(|row| fleet.cluster.run(timed(row))).max().unwrap()
    };
    let usual = longest_get();
    fleet.cluster.pause(1);
    let frozen = longest_get();
    assert!(usual < frozen && frozen <= usual + Duration::from_millis(7), "{usual:?} and {frozen:?}");
}
