//! Checks the disks of replicated rows, which format 9 added.
//!
//! `tests/releases/COMMIT/rows` holds each member's record and rows: in `settled.json` at rest, and in `moving.json`
//! while a layout is pending. `core/src/rows/tests/formats.txt` pins each field of a record and of a message.

mod connections;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use annulus::rows::Row as _;
use annulus::testing::{Cluster, ClusterBuilder};
use annulus_core::rows::decisions::saved::Saved;
use annulus_testkit::checks::releases::{recording, released};
use annulus_testkit::rows::{MemoryDisk, TestRow};
use futures_util::TryStreamExt as _;
use serde::{Deserialize, Serialize};

use crate::rows::fleet::{Fleet, SECOND, TENANT, in_production, in_zones, sorted};

const SETTLED: &str = "settled.json";
const MOVING: &str = "moving.json";

/// A tenant whose shard has only some of the members.
const SMALL_TENANT: &str = "blog";

/// The contents of one member's store.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Disk {
    /// The bytes of `save_record`, in hexadecimal.
    record: String,
    /// The rows of each tenant, by their key in hexadecimal.
    tenants: BTreeMap<String, BTreeMap<String, TestRow>>,
}

impl Disk {
    fn of(disk: &MemoryDisk) -> Self {
        let rows = |tenant: &str| disk.rows(tenant).into_iter().map(|row| (hex::encode(row.key().as_bytes()), row));
        let tenants = disk.tenant_names().into_iter().map(|tenant| (tenant.clone(), rows(&tenant).collect()));
        Self { record: hex::encode(disk.record().unwrap()), tenants: tenants.collect() }
    }

    fn read_all(file: &Path) -> Vec<Self> {
        serde_json::from_slice(&fs::read(file).unwrap()).unwrap()
    }

    fn saved(&self) -> Saved {
        Saved::decode(&hex::decode(&self.record).unwrap()).unwrap()
    }

    fn restore(&self) -> MemoryDisk {
        let disk = MemoryDisk::new();
        disk.set_record(Some(hex::decode(&self.record).unwrap()));
        for (tenant, rows) in &self.tenants {
            disk.insert(tenant, rows.values().cloned());
        }
        assert_eq!(Self::of(&disk), *self, "the keys of rows have changed");
        disk
    }
}

fn data() -> Vec<TestRow> {
    let grouped = ["first", "second"].map(|name| TestRow::new(name, 2).in_group("stream"));
    sorted([TestRow::many(12), grouped.to_vec()].concat())
}

fn disks_of(fleet: &Fleet) -> Vec<Disk> {
    (0..fleet.cluster.nodes().count()).map(|number| Disk::of(&fleet.disk(number))).collect()
}

fn save(fleet: &Fleet, file: &Path) {
    fs::write(file, format!("{:#}\n", serde_json::json!(disks_of(fleet)))).unwrap();
}

fn record(fixture: &Path) {
    fs::create_dir_all(fixture).unwrap();
    let mut fleet = Fleet::start(in_zones(Cluster::builder(5)));
    fleet.settle();
    let rows = fleet.rows(0);
    fleet.cluster.run(rows.resize_shards(|sizes| _ = sizes.tenants.insert(SMALL_TENANT.to_owned(), 3))).unwrap();
    fleet.settle();
    for tenant in [TENANT, SMALL_TENANT] {
        fleet.cluster.run(rows.tenant(tenant).put(&data())).unwrap();
    }
    fleet.wait_for_copies(&data());
    fleet.cluster.advance(10 * SECOND);
    save(&fleet, &fixture.join(SETTLED));

    (0..5).for_each(|number| fleet.disk(number).set_latency(1, SECOND / 2));
    let newcomer = fleet.cluster.add();
    let is_pending = |number| {
        let saved = fleet.disk(number).record().map(|bytes| Saved::decode(&bytes).unwrap());
        saved.and_then(|saved| saved.record).is_some_and(|record| record.pending.is_some())
    };
    fleet.cluster.until("the new member's layout is pending", || is_pending(0) && is_pending(newcomer));
    save(&fleet, &fixture.join(MOVING));
}

/// Returns a builder for a fleet that does not found itself, and that would generate other disk ids than the recording.
fn empty_cluster() -> ClusterBuilder {
    in_production(in_zones(Cluster::builder(0).seed(2)))
}

fn reopen(builder: ClusterBuilder, disks: &[Disk]) -> Fleet {
    let mut fleet = Fleet::start(builder);
    for (number, disk) in disks.iter().enumerate() {
        fleet.attach(number, disk.restore());
        fleet.cluster.add();
    }
    fleet
}

/// Checks that the recorded disks are the members, and that all rows can be read.
fn assert_serves(fleet: &Fleet, disks: &[Disk]) {
    fleet.settle();
    let status = fleet.status(0);
    let members = Vec::from_iter(status.members.into_iter().map(|member| member.disk));
    assert_eq!(members, Vec::from_iter(disks.iter().map(|disk| disk.saved().disk.to_string())));
    assert_eq!(status.shard_sizes.tenants.get(SMALL_TENANT), Some(&3));
    for tenant in [TENANT, SMALL_TENANT] {
        let rows: Vec<TestRow> = fleet.cluster.run(fleet.rows(0).tenant(tenant).scan().try_collect()).unwrap();
        assert_eq!(rows, data(), "{tenant}");
    }
}

#[test]
fn released_rows_keep_their_replicas_and_a_pending_layout_is_installed() {
    if let Some(fixture) = recording("rows") {
        record(&fixture);
        connections::record(&fixture);
    }
    for fixture in released("rows") {
        let settled = Disk::read_all(&fixture.join(SETTLED));
        let fleet = reopen(empty_cluster(), &settled);
        assert_serves(&fleet, &settled);
        fleet.cluster.advance(60 * SECOND);
        for (now, before) in disks_of(&fleet).iter().zip(&settled) {
            assert_eq!(now.tenants, before.tenants, "the same layout gives rows to other members");
        }
        drop(fleet);

        let moving = Disk::read_all(&fixture.join(MOVING));
        assert!(moving[0].saved().record.unwrap().pending.is_some());
        let fleet = reopen(empty_cluster(), &moving);
        assert_serves(&fleet, &moving);
        fleet.wait_for_copies(&data());
    }
}
