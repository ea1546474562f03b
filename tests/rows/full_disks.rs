//! Disks of the included store that fill up while a client keeps writing.

use annulus::rows::RowsErrorKind::Unavailable;
use annulus::rows::{RowsError, RowsHealth};
use annulus_testkit::rows::{MemoryDisk, TestRow};

use super::fleet::{Fleet, SECOND, assert_contains, assert_fails, central, in_zones, sorted};

fn disk(kibibytes: u64) -> MemoryDisk {
    let disk = MemoryDisk::included();
    disk.volume().unwrap().set_capacity(kibibytes << 10);
    disk
}

#[derive(Default)]
struct Writer {
    sent: usize,
    acknowledged: Vec<TestRow>,
}

impl Writer {
    fn put(&mut self, fleet: &Fleet) -> Result<(), RowsError> {
        self.sent += 1;
        let row = TestRow::new(format!("row-{}", self.sent), 1).padded(2000);
        fleet.cluster.advance(SECOND / 10);
        fleet.put(0, std::slice::from_ref(&row)).inspect(|()| self.acknowledged.push(row))
    }

    #[track_caller]
    fn write_until(&mut self, fleet: &Fleet, condition: impl Fn() -> bool) {
        let end = fleet.cluster.elapsed() + 120 * SECOND;
        while !condition() {
            let _ = self.put(fleet);
            assert!(fleet.cluster.elapsed() < end, "{:#?}", fleet.status(0));
        }
    }

    fn assert_nothing_is_lost(&self, fleet: &Fleet) {
        let mut found = fleet.all(0);
        found.retain(|row| self.acknowledged.contains(row));
        assert!(found == sorted(self.acknowledged.clone()));
    }
}

#[test]
fn adding_instances_relieves_full_disks_of_any_sizes_under_load() {
    for sizes in [[200, 200, 200], [100, 200, 900]] {
        let mut fleet = Fleet::on_disks(in_zones(central(3)), sizes.map(disk));
        fleet.settle();
        let mut writer = Writer::default();
        writer.write_until(&fleet, || fleet.disk(1).lacks_room());
        for _ in 0..50 {
            assert_fails(writer.put(&fleet), Unavailable, "nearly full");
        }
        let status = fleet.status(0);
        assert_eq!(status.health, RowsHealth::Failing);
        assert_contains(status.summary, "Add instances");
        writer.assert_nothing_is_lost(&fleet);

        (0..9).for_each(|_| fleet.add(disk(900)));
        writer.write_until(&fleet, || (0..3).all(|number| !fleet.disk(number).lacks_room()));
        fleet.settle();
        writer.put(&fleet).unwrap();
        fleet.wait_for_copies(&writer.acknowledged);
        writer.assert_nothing_is_lost(&fleet);
    }
}

#[test]
fn one_full_disk_fails_no_put_and_catches_up_when_it_has_room() {
    let fleet = Fleet::on_disks(central(3), [50, 900, 900].map(disk));
    fleet.settle();
    let mut writer = Writer::default();
    (0..60).for_each(|_| writer.put(&fleet).unwrap());
    let status = fleet.status(1);
    assert_eq!(status.health, RowsHealth::Degraded);
    assert_contains(status.summary, "node-0: its disk is nearly full");

    fleet.disk(0).volume().unwrap().set_capacity(900 << 10);
    fleet.wait_for_copies(&writer.acknowledged);
    fleet.settle();
}

#[test]
fn new_instances_that_are_too_small_do_not_stop_the_puts() {
    let mut fleet = Fleet::on_disks(in_zones(central(3)), [2000, 2000, 2000].map(disk));
    fleet.settle();
    let mut writer = Writer::default();
    (0..100).for_each(|_| writer.put(&fleet).unwrap());
    (0..2).for_each(|_| fleet.add(disk(20)));
    fleet.wait_for(3, |status| status.not_ready.as_ref().is_some_and(|reason| reason.contains("nearly full")));
    (0..300).for_each(|_| writer.put(&fleet).unwrap());
    writer.assert_nothing_is_lost(&fleet);
}
