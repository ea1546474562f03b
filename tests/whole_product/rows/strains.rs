//! Full disks, slow stores, rows beyond the limit, expiry during an outage, and restored snapshots. Each episode ends
//! only once the fleet has coped.

use std::collections::BTreeSet;
use std::time::UNIX_EPOCH;

use annulus::rows::{RowKey, RowsError};
use annulus_testkit::rows::TestRow;
use rand::RngExt as _;

use super::episodes::{deploy, join, scale_up_three_zones};
use super::fleet::Fleet;
use super::operator::Kind;
use super::setup::Strain;
use super::{Episode, PERIOD, episode_list, recovery};
use crate::SECOND;

/// The tenant of these episodes. The clients do not use it.
const TENANT: &str = "strained";

pub(super) fn episodes(strain: Strain) -> &'static [Episode] {
    match strain {
        Strain::FullDisks => episode_list![relieve_full_disks],
        Strain::SlowStores => episode_list![scale_up_slowly],
        Strain::LargeRows => episode_list![grow_a_row, join, remove_one, deploy],
        Strain::Expiry => episode_list![expire_during_an_outage, join],
        Strain::Snapshots => episode_list![restore_snapshots],
    }
}

/// A comparison of slow stores takes longer than `recovery` waits.
async fn scale_up_slowly(fleet: &Fleet) {
    scale_up_three_zones(fleet).await;
    fleet.until(|| fleet.world.now() > 2 * PERIOD && recovery::check_status(fleet).is_ok()).await;
}

async fn remove_one(fleet: &Fleet) {
    fleet.scale_down(fleet.hold_one(fleet.some_zone(), Kind::Spare).await).await;
}

/// Repeats a put until it succeeds or is invalid.
async fn put(fleet: &Fleet, rows: &[TestRow]) -> Result<(), RowsError> {
    loop {
        match fleet.on_gateway(|gateway| gateway.handle.tenant(TENANT).put(rows)).await {
            Some(Ok(())) => return Ok(()),
            Some(Err(error)) if error.is_invalid_request() => return Err(error),
            failure if fleet.setup.is_orderly => fleet.world.violate(format!("a put failed: {failure:?}")),
            _ => {}
        }
        fleet.pause(SECOND..2 * SECOND).await;
    }
}

/// Repeats a get until it succeeds.
async fn get(fleet: &Fleet, name: &str) -> Option<TestRow> {
    loop {
        match fleet.on_gateway(|gateway| gateway.handle.tenant(TENANT).get(RowKey::new(name))).await {
            Some(Ok(row)) => return row,
            failure if fleet.setup.is_orderly => {
                fleet.world.violate(format!("a get failed: {:?}", failure.map(Result::err)));
            }
            _ => {}
        }
        fleet.pause(SECOND..2 * SECOND).await;
    }
}

/// Every disk fills up while the clients write. The operator only adds instances.
async fn relieve_full_disks(fleet: &Fleet) {
    let issue = |row: TestRow| fleet.world.ledger.borrow_mut().issue(TENANT, row.padded(1000));
    let ballast = Vec::from_iter(TestRow::many(200).into_iter().map(issue));
    put(fleet, &ballast).await.unwrap();
    fleet.world.ledger.borrow_mut().acknowledge(TENANT, &ballast);
    fleet.until(|| recovery::check_status(fleet).is_ok()).await;

    let old = fleet.world.instances();
    for number in &old {
        let volume = fleet.world.machine(*number).disk.volume().unwrap();
        volume.set_capacity(volume.used_bytes() * fleet.rng().random_range(105..114) / 100);
    }
    fleet.world.note("all disks are nearly full");
    fleet.pause(5 * SECOND..20 * SECOND).await;

    let is_full = |number: &usize| fleet.world.machine(*number).disk.lacks_room();
    while old.iter().any(is_full) {
        let zones = Vec::from_iter(old.iter().filter(|old| is_full(old)).map(|old| fleet.world.machine(*old).zone));
        for number in Vec::from_iter(zones.into_iter().flatten().map(|zone| fleet.add(zone))) {
            fleet.until_ready(number).await;
        }
        fleet.until_or(60 * SECOND, || !old.iter().any(is_full)).await;
    }
    fleet.world.count("relieved fleets", 1);
    // The clients would fill a disk that has only just enough room again.
    old.iter().for_each(|number| fleet.world.machine(*number).disk.volume().unwrap().set_capacity(u64::MAX));
}

/// Clients unite six parts in one row, while it moves. It must keep those that were acknowledged, and can be deleted.
async fn grow_a_row(fleet: &Fleet) {
    let mut acknowledged = BTreeSet::new();
    for part in 0..6 {
        match put(fleet, &[TestRow::new("union", 1).with_part(part)]).await {
            Ok(()) => _ = acknowledged.insert(part),
            Err(error) if part < 4 => fleet.world.violate(format!("a row within the limit was refused: {error}")),
            Err(_) => fleet.world.count("refused parts", 1),
        }
    }
    fleet.world.count("rows beyond the limit", usize::from(acknowledged.len() > 4));
    for zone in fleet.some_zones(2) {
        // No episode may remove it before it is ready.
        fleet.until_ready(*fleet.take(fleet.add(zone))).await;
        let found = BTreeSet::from_iter(get(fleet, "union").await.unwrap_or_default().parts.into_keys());
        if !found.is_superset(&acknowledged) {
            fleet.world.violate(format!("the row has the parts {found:?}, but {acknowledged:?} were acknowledged"));
        }
    }
    let deletion = [TestRow::new("union", 2).deleted()];
    put(fleet, &deletion).await.unwrap();
    if get(fleet, "union").await.as_slice() != deletion {
        fleet.world.violate("the large row was not deleted");
    }
}

/// An instance stays down until the others have removed the expired rows.
async fn expire_during_an_outage(fleet: &Fleet) {
    let instance = fleet.hold_one(fleet.some_zone(), Kind::Ready).await;
    let now = UNIX_EPOCH + fleet.inside(|| fleet.cluster().node(*instance).now().unix);
    let rows = Vec::from_iter(TestRow::many(20).into_iter().map(|row| row.expiring(now + 30 * SECOND)));
    put(fleet, &rows).await.unwrap();
    fleet.kill(*instance);

    let has_rows = |number: &usize| *number != *instance && !fleet.world.machine(*number).disk.rows(TENANT).is_empty();
    fleet.until(|| !fleet.world.instances().iter().any(has_rows)).await;
    fleet.world.count("expiries during an outage", 1);
    fleet.restart(*instance);
}

/// Two instances in turn start from snapshots that lack writes, and may lack a change of the layout.
async fn restore_snapshots(fleet: &Fleet) {
    for zone in fleet.some_zones(2) {
        let instance = fleet.hold_one(zone, Kind::Ready).await;
        let id = fleet.disk_id(*instance);
        let snapshot = fleet.world.machine(*instance).disk.snapshot();
        let rows =
            Vec::from_iter(TestRow::many(40).into_iter().map(|row| fleet.world.ledger.borrow_mut().issue(TENANT, row)));
        if fleet.rng().random() {
            fleet.until_ready(fleet.add(fleet.some_zone())).await;
        }
        put(fleet, &rows).await.unwrap();
        fleet.world.ledger.borrow_mut().acknowledge(TENANT, &rows);
        fleet.pause(15 * SECOND..30 * SECOND).await;
        fleet.kill(*instance);
        fleet.attach(*instance, snapshot);
        fleet.restart_within(*instance, 5 * SECOND).await;
        fleet.until_ready(*instance).await;
        if fleet.disk_id(*instance) == id {
            fleet.world.violate(format!("the snapshot of node-{} was not noticed", *instance));
        }
        fleet.world.count("restored snapshots", 1);
    }
}
