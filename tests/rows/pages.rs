//! Pages of a group, and the list of tenants.

use std::time::UNIX_EPOCH;

use annulus::rows::GroupScan;
use annulus_testkit::rows::{MemoryDisk, TestRow};
use futures_util::TryStreamExt as _;

use super::fleet::{Fleet, SECOND, TENANT, central, in_zones, included};

fn name(number: usize) -> String {
    format!("{number:04}")
}

fn mail(numbers: impl IntoIterator<Item = usize>) -> Vec<TestRow> {
    numbers.into_iter().map(|number| TestRow::new(name(number), 1).in_group("ann")).collect()
}

/// Starts three instances, of which one has the included store.
fn fleet_with(rows: &[TestRow]) -> Fleet {
    let fleet = Fleet::on_disks(central(3), included(1));
    fleet.settle();
    (0..3).for_each(|number| fleet.disk(number).insert(TENANT, rows.to_vec()));
    fleet
}

/// Returns the rows of a scan, and the most rows that a replica has read for it.
fn read(fleet: &Fleet, scan: GroupScan<TestRow>) -> (Vec<TestRow>, u64) {
    let counts = || [0, 1, 2].map(|number| fleet.disk(number).counts().scanned);
    fleet.cluster.advance(SECOND);
    let before = counts();
    let rows = fleet.cluster.run(scan.try_collect()).unwrap();
    fleet.cluster.advance(SECOND);
    (rows, counts().into_iter().zip(before).map(|(after, before)| after - before).max().unwrap())
}

#[test]
fn the_replicas_read_only_the_rows_of_a_page() {
    let fleet = fleet_with(&[mail(0..5000), TestRow::many(500)].concat());
    let shop = fleet.rows(1).tenant(TENANT);
    for first in [0, 1, 2500, 4980, 4990, 5000] {
        let (rows, count) = read(&fleet, shop.scan_group("ann").starting_at(name(first)).limit(20));
        assert_eq!(rows, mail(first..(first + 20).min(5000)));
        assert!(count <= 20, "a page from {first} has read {count} rows");
    }
    for group in ["", "an", "anna", "bob"] {
        let (rows, count) = read(&fleet, shop.scan_group(group));
        assert!(rows.is_empty() && count <= 1, "the empty group {group:?} has read {count} rows");
    }
}

#[test]
fn a_page_keeps_to_its_bounds() {
    let fleet = fleet_with(&mail(0..700));
    let ann = || fleet.rows(0).tenant(TENANT).scan_group("ann");
    let rows = |scan| read(&fleet, scan).0;
    assert_eq!(rows(ann().after(name(7)).before(name(10))), mail(8..10));
    assert_eq!(rows(ann().starting_at("00").before("001").limit(11)), mail(0..10));
    assert_eq!(rows(ann().after(name(9)).limit(600)), mail(10..610));
    assert_eq!(rows(ann().after(name(9)).before(name(3))), []);
    assert_eq!(rows(ann().starting_at(name(5)).after(name(1)).before(name(7)).before(name(9))), mail(5..7));
    assert_eq!(rows(ann().limit(0)), []);
    assert_eq!(rows(ann().after("0698".repeat(30_000))), mail([699]));
}

#[test]
fn a_page_is_full_although_rows_have_expired_or_replicas_lack_some() {
    let expired = mail(0..300).into_iter().map(|row| row.expiring(UNIX_EPOCH));
    let fleet = fleet_with(&Vec::from_iter(expired));
    for number in 0..3 {
        fleet.disk(number).insert(TENANT, mail((300..400).filter(|mail| mail % 3 != number)));
    }
    assert_eq!(read(&fleet, fleet.rows(2).tenant(TENANT).scan_group("ann").limit(20)).0, mail(300..320));
}

#[test]
fn the_tenants_of_all_shards_are_listed_while_a_zone_is_down() {
    let disks = [MemoryDisk::included, MemoryDisk::new].into_iter().cycle().take(6).map(|new| new());
    let mut fleet = Fleet::on_disks(in_zones(central(6)), disks);
    fleet.settle();
    let rows = fleet.rows(0);
    fleet.cluster.run(rows.resize_shards(|sizes| sizes.default = 3)).unwrap();
    assert_eq!(fleet.cluster.run(rows.tenants().try_collect::<Vec<_>>()), Ok(Vec::new()));

    let mut names = Vec::from_iter((0..300).map(name).chain(["", "\0", "ä"].map(str::to_owned)));
    for name in &names {
        fleet.cluster.run(rows.tenant(name).put(&[TestRow::new(name, 1)])).unwrap();
    }
    names.sort();
    fleet.cluster.kill(1);
    fleet.cluster.kill(4);
    assert_eq!(fleet.cluster.run(rows.tenants().try_collect::<Vec<_>>()), Ok(names));

    fleet.cluster.kill(2);
    assert!(fleet.cluster.run(rows.tenants().try_collect::<Vec<_>>()).is_err());
}
