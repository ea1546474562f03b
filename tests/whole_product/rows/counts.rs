//! Counts the rows and bytes that a fleet without faults copies. The disks and the network count them, not the library.
//!
//! Run these with `--nocapture` to print the figures.

use std::collections::BTreeSet;

use annulus_testkit::rows::TestRow;

use super::fleet::{Fleet, GATEWAYS};
use super::setup::Setup;
use super::{episodes, recovery};
use crate::SECOND;

/// The first instance.
const INSTANCE: usize = GATEWAYS.len();

/// One version of a row on one disk.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Stored {
    instance: usize,
    tenant: String,
    name: String,
    version: u64,
}

/// The cost of a change.
#[derive(Debug)]
struct Cost {
    /// The rows that a disk has afterwards, and lacked before.
    moved: usize,
    /// The rows that the disks have merged, whether or not they had them.
    merged: u64,
    /// The bytes of all messages, including digests and surveys.
    bytes: u64,
}

impl Cost {
    fn check(&self, what: &str, most: f64) {
        let ratio = self.merged as f64 / self.moved as f64;
        println!("{what}: {} rows copied for {} that must move, {ratio:.3} times", self.merged, self.moved);
        assert!(self.moved > 50 && ratio <= most, "{what}: {self:?}");
    }
}

/// Starts a fleet whose tenants each have these rows.
fn filled(setup: Setup, tenants: usize, rows: &[TestRow]) -> Fleet {
    let fleet = Fleet::start(Setup { is_orderly: true, ..setup });
    fleet.run("the founding", episodes::found_layout(&fleet)).unwrap();
    (0..tenants).for_each(|tenant| put(&fleet, tenant, rows));
    settle(&fleet);
    fleet
}

fn tenant_name(number: usize) -> String {
    format!("tenant-{number}")
}

fn put(fleet: &Fleet, tenant: usize, rows: &[TestRow]) {
    let gateway = fleet.world.service(GATEWAYS[0]).unwrap();
    fleet.cluster().run(async { gateway.handle.tenant(tenant_name(tenant)).put(rows).await }).unwrap();
}

/// Waits until the fleet is healthy, and has stopped reading its disks.
fn settle(fleet: &Fleet) {
    recovery::wait(fleet, "the rows are not healthy", 600 * SECOND, recovery::check_status).unwrap();
    let mut before = None;
    while before.replace(scanned(fleet)) != Some(scanned(fleet)) {
        fleet.advance(2 * SECOND);
    }
    recovery::check_status(fleet).unwrap();
}

fn scanned(fleet: &Fleet) -> u64 {
    fleet.world.machines.borrow().iter().map(|machine| machine.disk.counts().scanned).sum()
}

fn merged(fleet: &Fleet) -> Vec<u64> {
    fleet.world.machines.borrow().iter().map(|machine| machine.disk.counts().merged).collect()
}

fn stored(fleet: &Fleet) -> BTreeSet<Stored> {
    let mut all = BTreeSet::new();
    for instance in fleet.world.instances() {
        let disk = fleet.world.machine(instance).disk.clone();
        for tenant in disk.tenant_names() {
            let stored =
                |row: TestRow| Stored { instance, tenant: tenant.clone(), name: row.name, version: row.version };
            all.extend(disk.rows(&tenant).into_iter().map(stored));
        }
    }
    all
}

/// Measures a change until the fleet has settled. The change must not replace a disk.
fn measure(fleet: &Fleet, change: impl FnOnce()) -> Cost {
    let stored_before = stored(fleet);
    let merged_before = merged(fleet);
    let bytes_before = fleet.cluster().stream_bytes();
    change();
    settle(fleet);
    let merged_after = merged(fleet);
    let merged_by = |number: usize| merged_after[number] - merged_before.get(number).unwrap_or(&0);
    Cost {
        moved: stored(fleet).difference(&stored_before).count(),
        merged: fleet.world.instances().into_iter().map(merged_by).sum(),
        bytes: fleet.cluster().stream_bytes() - bytes_before,
    }
}

fn join(fleet: &Fleet) -> Cost {
    measure(fleet, || _ = fleet.add("a"))
}

fn stop_and_empty(fleet: &Fleet) {
    fleet.kill(INSTANCE);
    fleet.empty_disk(INSTANCE);
}

#[test]
fn a_join_and_a_refill_copy_each_row_once() {
    let fleet = filled(Setup { instances: 3, ..Setup::plain(0) }, 2, &TestRow::many(150));
    join(&fleet).check("a join", 1.2);
    stop_and_empty(&fleet);
    measure(&fleet, || fleet.restart(INSTANCE)).check("a refill", 1.2);
}

#[cfg(feature = "slow")]
mod slow {
    use std::cell::Cell;
    use std::rc::Rc;

    use super::*;

    /// The maximum number of rows in a page of a comparison.
    const PAGE: u64 = 512;

    const TENANTS: usize = 12;
    const ROWS: usize = 250;

    fn setups() -> [(&'static str, Setup); 3] {
        [
            ("with zones", Setup::plain(1)),
            ("without zones", Setup { is_zone_aware: false, ..Setup::plain(2) }),
            ("with shuffle shards", Setup { shard_size: 3, ..Setup::plain(3) }),
        ]
    }

    #[test]
    fn joins_refills_and_leaves_copy_each_row_once() {
        for (name, setup) in setups() {
            let fleet = filled(setup, TENANTS, &TestRow::many(ROWS));
            join(&fleet).check(&format!("a join {name}"), 1.2);
            stop_and_empty(&fleet);
            measure(&fleet, || fleet.restart(INSTANCE)).check(&format!("a refill {name}"), 1.2);
            let add_three = || setup.zones.iter().for_each(|zone| _ = fleet.add(zone));
            measure(&fleet, add_three).check(&format!("three joins {name}"), 1.2);

            // With shuffle shards, the joins can have taken all rows from an instance.
            let leaver = stored(&fleet).first().unwrap().instance;
            let leave = fleet.scale_down(fleet.take(leaver));
            measure(&fleet, || fleet.run("a leave", leave).unwrap()).check(&format!("a leave {name}"), 1.2);
        }
    }

    /// Returns the cost of filling one disk while a client updates a row about every 20 ms. All merges beyond three per
    /// update count as copies, even the writes to a pending replica.
    fn fill_under_load(fleet: &Fleet, start: impl FnOnce() -> usize) -> Cost {
        let gateway = fleet.world.service(GATEWAYS[0]).unwrap();
        let updates = Rc::new(Cell::new(0));
        let is_done = Rc::new(Cell::new(false));
        let load = {
            let updates = updates.clone();
            let is_done = is_done.clone();
            async move {
                while !is_done.get() {
                    let number = updates.replace(updates.get() + 1);
                    let row =
                        TestRow::new(format!("row-{}", number * 7 % ROWS), gateway.node.now().unix.as_millis() as u64);
                    gateway.handle.tenant(tenant_name(number % TENANTS)).put(&[row]).await.unwrap();
                    tokio::time::sleep(SECOND / 100).await;
                }
            }
        };
        let mut filled = 0;
        let cost = measure(fleet, || {
            let client = fleet.cluster().spawn(GATEWAYS[0], load);
            filled = start();
            fleet.run("the filling", fleet.until_ready(filled)).unwrap();
            is_done.set(true);
            fleet.cluster().run(client).unwrap();
        });
        println!("{} updates", updates.get());
        let moved = fleet.world.machine(filled).disk.row_count();
        Cost { moved, merged: cost.merged - 3 * updates.get() as u64, ..cost }
    }

    #[test]
    fn joins_and_refills_under_load_copy_each_row_once() {
        for (name, setup) in &setups()[..2] {
            let fleet = filled(*setup, TENANTS, &TestRow::many(ROWS));
            fill_under_load(&fleet, || fleet.add("a")).check(&format!("a join under load {name}"), 1.2);
            stop_and_empty(&fleet);
            let restart = || {
                fleet.restart(INSTANCE);
                INSTANCE
            };
            fill_under_load(&fleet, restart).check(&format!("a refill under load {name}"), 1.2);
        }
    }

    #[test]
    fn a_restart_copies_only_the_rows_that_it_missed() {
        let fleet = filled(Setup::plain(1), 4, &TestRow::many(1500));
        // Writers repeat their calls for ten seconds, so after a short outage a row can arrive twice.
        for (version, written, outage) in [(2, 0, 1), (3, 20, 15), (4, 400, 15), (5, 400, 1)] {
            fleet.run("a stop", fleet.stop(INSTANCE)).unwrap();
            let name = |number: usize| {
                if number.is_multiple_of(2) { format!("row-{number}") } else { format!("new-{version}-{number}") }
            };
            let rows = Vec::from_iter((0..written).map(|number| TestRow::new(name(number), version)));
            (0..4).for_each(|tenant| put(&fleet, tenant, &rows));
            fleet.advance(outage * SECOND);

            let Cost { moved, merged, .. } = measure(&fleet, || fleet.restart(INSTANCE));
            let held = fleet.world.machine(INSTANCE).disk.row_count();
            println!("a restart after {outage} s: {merged} rows copied for {moved} missed, of {held} on its disk");
            assert!(merged <= PAGE.max(2 * moved as u64));
            assert!((moved > 0) == (written > 0) && held as u64 > PAGE.max(2 * moved as u64));
        }
    }

    /// The background pass compares all rows. Their maps have another order in each encoding.
    #[test]
    fn an_idle_fleet_sends_no_rows() {
        const PADDING: usize = 20_000;
        let idle = |padding| {
            let rows = Vec::from_iter(TestRow::many(50).into_iter().map(|row| row.labelled(8).padded(padding)));
            let fleet = filled(Setup { compares_in_background: true, ..Setup::plain(1) }, 2, &rows);
            let scanned_before = scanned(&fleet);
            let cost = measure(&fleet, || fleet.advance(700 * SECOND));
            let scanned = scanned(&fleet) - scanned_before;
            println!("idle for 700 s with {padding} bytes of padding: {cost:?}, {scanned} rows read from disks");
            assert!(cost.merged == 0 && scanned >= 300);
            cost.bytes
        };
        assert!(idle(PADDING) < idle(0) + 10 * PADDING as u64);
    }

    #[test]
    fn the_bytes_per_moved_row_do_not_grow_with_the_rows_or_the_tenants() {
        let bytes_per_row = |tenants, count| {
            let rows = Vec::from_iter(TestRow::many(count).into_iter().map(|row| row.padded(200)));
            let cost = join(&filled(Setup::plain(1), tenants, &rows));
            let bytes = cost.bytes / cost.moved as u64;
            println!("{tenants} tenants with {count} rows each: {bytes} bytes per moved row, {cost:?}");
            bytes
        };
        let base = bytes_per_row(20, 100);
        assert!(bytes_per_row(20, 1000) <= base);
        assert!(bytes_per_row(200, 100) <= base);
    }
}
