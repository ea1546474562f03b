//! Checks that the memory of replicated rows at most doubles with ten times the rows or tenants.
//!
//! The figures are the peak heap of a whole cluster, which runs on the test's thread. They exclude the stores.

#![allow(clippy::unwrap_used)]

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ops::Bound;
use std::rc::Rc;
use std::sync::Arc;

use allocation_counter::{measure, opt_out};
use annulus::rows::{Replicated, Row, RowKey, RowStore, ScannedRow};
use annulus::testing::{Cluster, RING};
use futures_util::TryStreamExt as _;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

const ROWS: &str = "notes";
const INSTANCES: usize = 4;
const REPLICAS: usize = 3;
const PHASES: [&str; 4] = ["join", "refill", "repair", "scan"];

#[derive(Clone, Serialize, Deserialize)]
struct Note {
    number: usize,
    text: String,
}

impl Row for Note {
    fn key(&self) -> RowKey {
        RowKey::new(self.number.to_string())
    }

    /// Each note has only one version.
    fn merge(&mut self, _: Self) {}
}

type Tenants = BTreeMap<String, BTreeMap<RowKey, Note>>;

/// A store whose rows are allocated and freed without being counted. The pages that it returns do count.
#[derive(Clone, Default)]
struct Disk {
    tenants: Arc<Mutex<Tenants>>,
    record: Arc<Mutex<Option<Vec<u8>>>>,
    /// Counts the rows too, as if the library kept them.
    is_counted: bool,
}

impl Disk {
    fn change(&self, change: impl FnOnce(&mut Tenants)) {
        let mut tenants = self.tenants.lock();
        if self.is_counted { change(&mut tenants) } else { opt_out(|| change(&mut tenants)) }
    }

    fn row_count(&self) -> usize {
        self.tenants.lock().values().map(BTreeMap::len).sum()
    }
}

impl RowStore for Disk {
    type Row = Note;
    type Error = Infallible;

    async fn merge(&self, tenant: &str, rows: Vec<Note>) -> Result<(), Infallible> {
        let copies = rows.iter().map(|row| (row.key(), row.clone()));
        self.change(|tenants| tenants.entry(tenant.to_owned()).or_default().extend(copies));
        Ok(())
    }

    async fn scan(&self, tenant: &str, from: &RowKey, limit: usize) -> Result<Vec<ScannedRow<Note>>, Infallible> {
        let tenants = self.tenants.lock();
        let rows = tenants.get(tenant).into_iter().flat_map(|rows| rows.range(from..));
        Ok(rows.take(limit).map(|(_, row)| Ok(row.clone())).collect())
    }

    async fn remove(&self, tenant: &str, keys: Vec<RowKey>) -> Result<(), Infallible> {
        self.change(|tenants| {
            for key in &keys {
                tenants.get_mut(tenant).unwrap().remove(key);
            }
        });
        Ok(())
    }

    async fn tenants(&self, after: &str, limit: usize) -> Result<Vec<String>, Infallible> {
        let tenants = self.tenants.lock();
        let later = tenants.range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
        Ok(later.take(limit).map(|(tenant, _)| tenant.clone()).collect())
    }

    async fn load_record(&self) -> Result<Option<Vec<u8>>, Infallible> {
        Ok(self.record.lock().clone())
    }

    async fn save_record(&self, record: Vec<u8>) -> Result<(), Infallible> {
        *self.record.lock() = Some(record);
        Ok(())
    }
}

#[derive(Clone, Copy, Debug)]
struct Data {
    tenants: usize,
    rows_per_tenant: usize,
    shard_size: usize,
    counts_stores: bool,
}

/// Returns a name as long as a UUID.
fn tenant_name(number: usize) -> String {
    format!("{number:036}")
}

struct Fleet {
    cluster: Cluster,
    /// Includes the disk of the instance that joins.
    disks: Vec<Disk>,
    /// The handle of node 0, which never restarts.
    notes: Replicated<Note>,
    data: Data,
}

impl Fleet {
    fn start(data: Data) -> Self {
        let disks: Vec<_> =
            (0..=INSTANCES).map(|_| Disk { is_counted: data.counts_stores, ..Disk::default() }).collect();
        let first = Rc::new(OnceCell::new());
        let builder = Cluster::builder(INSTANCES).build_with(|_, node| node.replicated_rows(RING, ROWS));
        let builder = builder.without_sockets().service({
            let disks = disks.clone();
            let first = first.clone();
            move |node, host| {
                let disk = disks[host.number()].clone();
                let first = first.clone();
                async move {
                    let notes = Replicated::builder(&node.ring(RING).unwrap(), ROWS).start(disk).await.unwrap();
                    if host.number() == 0 {
                        first.set(notes.clone()).unwrap();
                    }
                    std::future::pending::<()>().await;
                }
            }
        });
        let cluster = builder.start();
        cluster.until("node 0 has started its rows", || first.get().is_some());
        let fleet = Self { cluster, disks, notes: first.get().unwrap().clone(), data };
        fleet.wait_for_copies(0);
        fleet.cluster.run(fleet.notes.resize_shards(|sizes| sizes.default = data.shard_size)).unwrap();
        fleet
    }

    fn write(&self) {
        let note = |number| Note { number, text: "x".repeat(100) };
        let notes: Vec<_> = (0..self.data.rows_per_tenant).map(note).collect();
        for tenant in 0..self.data.tenants {
            // Small puts leave no large buffers behind, which would hide the growth of later phases.
            for batch in notes.chunks(20) {
                self.cluster.run(self.notes.tenant(tenant_name(tenant)).put(batch)).unwrap();
            }
        }
        self.settle();
    }

    fn settle(&self) {
        self.wait_for_copies(REPLICAS * self.data.tenants * self.data.rows_per_tenant);
    }

    fn wait_for_copies(&self, copies: usize) {
        self.cluster.until("all nodes are ready, and each row has exactly its copies", || {
            self.cluster.nodes().all(|node| node.ready().is_ok())
                && self.disks.iter().map(Disk::row_count).sum::<usize>() == copies
        });
    }

    fn join(&mut self) {
        let joiner = self.cluster.add();
        self.settle();
        assert!(self.disks[joiner].row_count() > 0);
    }

    fn refill(&mut self) {
        self.cluster.kill(1);
        self.disks[1].change(Tenants::clear);
        *self.disks[1].record.lock() = None;
        self.cluster.restart(1);
        self.settle();
    }

    /// Restarts an instance that has missed the writes of half of the rows.
    fn repair(&mut self) {
        self.cluster.kill(2);
        let mut keeps = [true, false].into_iter().cycle();
        self.disks[2].change(|tenants| {
            tenants.values_mut().for_each(|rows| rows.retain(|_, _| keeps.next().unwrap()));
        });
        self.cluster.restart(2);
        self.settle();
    }

    fn scan(&mut self) {
        for tenant in 0..self.data.tenants {
            let rows = self.notes.tenant(tenant_name(tenant)).scan();
            let count = self.cluster.run(rows.try_fold(0, async |count, _| Ok(count + 1))).unwrap();
            assert_eq!(count, self.data.rows_per_tenant);
        }
    }
}

/// Returns the peak bytes in each of the [`PHASES`], including the memory that the nodes held before it.
fn peaks(data: Data) -> [u64; 4] {
    let mut fleet = None;
    let mut held = measure(|| fleet.insert(Fleet::start(data)).write()).bytes_current;
    let mut fleet = fleet.unwrap();
    [Fleet::join, Fleet::refill, Fleet::repair, Fleet::scan].map(|phase| {
        let allocations = measure(|| phase(&mut fleet));
        let peak = allocations.bytes_max.checked_add_signed(held).unwrap();
        held += allocations.bytes_current;
        peak
    })
}

/// Prints the peaks, and returns the phases in which they more than double.
fn phases_that_grow(small: Data, large: Data) -> Vec<&'static str> {
    // The large run comes first, so that it bears the allocations that a thread makes only once.
    let large_peaks = peaks(large);
    let small_peaks = peaks(small);
    println!("from {small:?}\nto {large:?}");
    let mut growing = Vec::new();
    for ((phase, small), large) in PHASES.into_iter().zip(small_peaks).zip(large_peaks) {
        println!("{phase}: {} KiB, then {} KiB: {:.2} times", small >> 10, large >> 10, large as f64 / small as f64);
        if large > 2 * small {
            growing.push(phase);
        }
    }
    growing
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    const FEW_ROWS: Data = Data { tenants: 1, rows_per_tenant: 1000, shard_size: 0, counts_stores: false };

    /// Ten times as many fill the cache of shards, so it grows most between these sizes.
    const FEW_TENANTS: Data = Data { tenants: 400, rows_per_tenant: 1, shard_size: 0, counts_stores: false };

    #[test]
    fn ten_times_the_rows_at_most_double_the_memory() {
        assert_eq!(phases_that_grow(FEW_ROWS, Data { rows_per_tenant: 10_000, ..FEW_ROWS }), [""; 0]);
    }

    #[test]
    fn ten_times_the_tenants_at_most_double_the_memory() {
        assert_eq!(phases_that_grow(FEW_TENANTS, Data { tenants: 4000, ..FEW_TENANTS }), [""; 0]);
    }

    #[test]
    fn ten_times_the_tenants_with_shuffle_shards_at_most_double_the_memory() {
        let few = Data { shard_size: 3, ..FEW_TENANTS };
        assert_eq!(phases_that_grow(few, Data { tenants: 4000, ..few }), [""; 0]);
    }

    #[test]
    fn memory_that_grows_with_the_rows_breaks_the_bound() {
        let few = Data { counts_stores: true, rows_per_tenant: 2000, ..FEW_ROWS };
        assert_eq!(phases_that_grow(few, Data { rows_per_tenant: 20_000, ..few }), PHASES);
    }
}
