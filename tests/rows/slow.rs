//! Counts what the included store reads for a fleet's upkeep, and what a scan sends.
//!
//! Run these with `--nocapture` to print the figures.

use annulus::rows::ShardSizes;
use annulus_testkit::rows::{MemoryDisk, TestRow};

use super::fleet::{Fleet, SECOND, TENANT, central, in_zones, included, with_gateway};

/// A fleet in three zones, whose last node is a gateway.
struct Counted {
    fleet: Fleet,
    members: usize,
}

impl Counted {
    fn start(members: usize, disks: impl IntoIterator<Item = MemoryDisk>) -> Self {
        let fleet = Fleet::on_disks(with_gateway(in_zones(central(members + 1)), members), disks);
        fleet.wait_for(members, |status| status.members.len() == members);
        fleet.settle();
        Self { fleet, members }
    }

    fn put(&self, tenant: &str, rows: &[TestRow]) {
        self.fleet.cluster.run(self.fleet.rows(self.members).tenant(tenant).put(rows)).unwrap();
    }

    /// Waits until the members have read each other's logs, have swept, and have saved their notes.
    fn rest(&self) {
        self.fleet.settle();
        self.fleet.cluster.advance(15 * SECOND);
    }

    /// Includes the log, the counts of tenants, the keys that a pass skips, and the reads of merges.
    fn entries_read(&self) -> u64 {
        (0..self.members).map(|number| self.fleet.disk(number).volume().unwrap().entries_read()).sum()
    }

    fn rows_read(&self) -> Vec<u64> {
        (0..self.members).map(|number| self.fleet.disk(number).counts().scanned).collect()
    }

    /// Returns the highest ratio, on any disk, of the rows that were read to those that it has.
    fn reads_per_row_since(&self, before: &[u64]) -> f64 {
        self.rest();
        let after = self.rows_read();
        let ratio =
            |number: usize| (after[number] - before[number]) as f64 / self.fleet.disk(number).row_count() as f64;
        (0..self.members).map(ratio).fold(0.0, f64::max)
    }
}

/// Checks the cost of an event with ten times the rows, and with ten times the tenants.
fn check_growth(what: &str, event: impl Fn(&mut Counted)) {
    let cost = |tenants: usize, rows: usize| {
        let mut counted = Counted::start(6, included(6));
        (0..tenants).for_each(|tenant| counted.put(&format!("tenant-{tenant}"), &TestRow::many(rows)));
        counted.put("small", &TestRow::many(5));
        counted.rest();
        let before = counted.entries_read();
        event(&mut counted);
        counted.rest();
        counted.entries_read() - before
    };
    let base = cost(20, 50);
    let more_rows = cost(20, 500);
    let more_tenants = cost(200, 50);
    println!(
        "{what} reads {base} entries, {more_rows} with ten times the rows, {more_tenants} with ten times the tenants"
    );
    assert!(more_rows.max(more_tenants) <= 2 * base);
}

#[test]
fn a_restart_reads_only_what_it_has_missed() {
    check_growth("a restart that missed 100 writes", |counted| {
        counted.fleet.cluster.kill(0);
        // Each of the zone's two members has about half of them.
        let rows = TestRow::many(200);
        rows.chunks(1).for_each(|row| counted.put(TENANT, row));
        counted.fleet.cluster.advance(15 * SECOND);
        counted.fleet.cluster.restart(0);
        counted.fleet.wait_for_copies(&rows);
    });
}

#[test]
fn a_missed_write_is_found_although_its_writer_has_crashed() {
    check_growth("one missed write", |counted| {
        let gateway = counted.members;
        let row = [TestRow::new("alice", 1)];
        counted.fleet.cluster.cut(&[gateway], &[0, 3]);
        counted.put(TENANT, &row);
        counted.fleet.cluster.kill(gateway);
        assert_eq!(counted.fleet.copies(&row[0]), 2);
        counted.fleet.cluster.heal();
        counted.fleet.cluster.advance(12 * SECOND);
        assert_eq!(counted.fleet.copies(&row[0]), 3);
    });
}

#[test]
fn a_missed_write_that_its_writer_reports_reads_no_other_row() {
    check_growth("one reported write", |counted| {
        let row = [TestRow::new("alice", 1)];
        counted.fleet.cluster.cut(&[counted.members], &[0, 3]);
        counted.put(TENANT, &row);
        counted.fleet.cluster.advance(12 * SECOND);
        counted.fleet.cluster.heal();
        counted.fleet.wait_for_copies(&row);
    });
}

#[test]
fn the_resize_of_a_small_tenant_reads_no_other() {
    check_growth("the resize of a small tenant", |counted| {
        let resize = |sizes: &mut ShardSizes| _ = sizes.tenants.insert("small".to_owned(), 3);
        counted.fleet.cluster.run(counted.fleet.rows(0).resize_shards(resize)).unwrap();
        let holders = || (0..6).filter(|number| !counted.fleet.disk(*number).rows("small").is_empty()).count();
        counted.fleet.cluster.until("the rows have moved", || holders() == 3);
    });
}

#[test]
fn a_scan_and_a_refill_read_each_row_about_once() {
    for members in [3, 6] {
        for (bytes, count) in [(100, 6000), (3000, 2000), (200_000, 100), (1_048_000, 30)] {
            let mut counted = Counted::start(members, included(members));
            let rows = Vec::from_iter(TestRow::many(count).into_iter().map(|row| row.padded(bytes)));
            counted.put(TENANT, &rows);
            counted.rest();
            let before = counted.rows_read();
            assert_eq!(counted.fleet.all(members).len(), count);
            let scan = counted.reads_per_row_since(&before);

            counted.fleet.cluster.kill(0);
            counted.fleet.attach(0, MemoryDisk::included());
            let before = counted.rows_read();
            counted.fleet.cluster.restart(0);
            let refill = counted.reads_per_row_since(&before);
            println!("{members} members, rows of {bytes} bytes: a scan reads {scan:.2}, and a refill {refill:.2}");
            assert!(scan <= 1.5 && refill <= 1.5);
            assert!(rows.iter().all(|row| counted.fleet.copies(row) == 3));
        }
    }
}

#[test]
fn a_scan_of_another_store_does_not_read_large_rows_again() {
    let counted = Counted::start(3, []);
    counted.put(TENANT, &Vec::from_iter(TestRow::many(100).into_iter().map(|row| row.padded(520 << 10))));
    counted.rest();
    let before = counted.rows_read();
    assert_eq!(counted.fleet.all(3).len(), 100);
    assert!(counted.reads_per_row_since(&before) <= 1.5);
}

#[test]
fn the_traffic_of_a_scan_does_not_grow_with_the_fleet() {
    let traffic = |members| {
        let counted = Counted::start(members, included(members));
        let line = |number: usize| TestRow::new(number.to_string(), 1).in_group((number / 500).to_string());
        counted.put(TENANT, &Vec::from_iter((0..6000).map(|number| line(number).padded(500))));
        counted.rest();
        let before = counted.fleet.cluster.stream_bytes();
        assert_eq!(counted.fleet.all(members).len(), 6000);
        counted.fleet.cluster.stream_bytes() - before
    };
    let ratio = traffic(9) as f64 / traffic(3) as f64;
    println!("a scan on nine members sends {ratio:.2} times the bytes of one on three");
    assert!(ratio <= 1.3);
}

#[test]
fn a_member_that_has_missed_more_than_the_log_holds_compares_all_rows() {
    let mut counted = Counted::start(3, included(3));
    counted.fleet.cluster.kill(0);
    let early = TestRow::many(20);
    counted.put(TENANT, &early);
    let later = vec![TestRow::new("x".repeat(1000), 1); 1000];
    (0..70).for_each(|_| counted.put(TENANT, &later));
    counted.fleet.cluster.advance(15 * SECOND);
    let before = counted.entries_read();
    counted.fleet.cluster.restart(0);
    counted.fleet.cluster.until("it is ready", || counted.fleet.cluster.node(0).ready().is_ok());
    assert!(early.iter().all(|row| counted.fleet.copies(row) == 3));
    assert!(counted.entries_read() - before < 1000, "the log was not trimmed");
}
