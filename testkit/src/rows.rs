//! A row and an in-memory store, for tests of replicated rows.
//!
//! A [`MemoryDisk`] outlives the processes that use it: give a clone to each start of an instance. To empty a volume,
//! give the next start a new one.

#[cfg(feature = "virtual-time")]
mod included;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime};

use annulus::rows::{Row, RowKey, RowStore, ScannedRow, UnreadableRow};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

/// A row whose highest version wins. Rows of the same version unite their parts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TestRow {
    pub name: String,
    pub version: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_deleted: bool,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub padding: String,
    /// Each decoding puts these in another order, so equal rows have different encodings.
    #[serde(default, skip_serializing_if = "HashMap::is_empty")]
    pub labels: HashMap<String, u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expiry: Option<SystemTime>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub parts: BTreeMap<u8, String>,
}

impl TestRow {
    pub fn new(name: impl Into<String>, version: u64) -> Self {
        Self { name: name.into(), version, ..Self::default() }
    }

    /// Returns the first versions of `row-0`, `row-1` and so on.
    pub fn many(count: usize) -> Vec<Self> {
        (0..count).map(|number| Self::new(format!("row-{number}"), 1)).collect()
    }

    pub fn in_group(self, group: impl Into<String>) -> Self {
        Self { group: Some(group.into()), ..self }
    }

    pub fn deleted(self) -> Self {
        Self { is_deleted: true, ..self }
    }

    pub fn padded(self, bytes: usize) -> Self {
        Self { padding: "x".repeat(bytes), ..self }
    }

    pub fn labelled(self, count: u64) -> Self {
        Self { labels: (0..count).map(|number| (format!("label-{number}"), number)).collect(), ..self }
    }

    pub fn expiring(self, at: SystemTime) -> Self {
        Self { expiry: Some(at), ..self }
    }

    /// Adds a part of just under 1 MiB, so that five of them exceed 4 MiB.
    pub fn with_part(mut self, number: u8) -> Self {
        self.parts.insert(number, "x".repeat(1_000_000));
        self
    }

    /// Orders the rows of one version.
    fn content(&self) -> impl Ord {
        (self.is_deleted, self.expiry, &self.padding, BTreeMap::from_iter(&self.labels))
    }
}

impl Row for TestRow {
    fn key(&self) -> RowKey {
        match &self.group {
            Some(group) => RowKey::in_group(group, &self.name),
            None => RowKey::new(&self.name),
        }
    }

    fn merge(&mut self, mut other: Self) {
        if other.version == self.version {
            self.parts.append(&mut other.parts);
            if other.content().cmp(&self.content()).is_gt() {
                *self = Self { parts: std::mem::take(&mut self.parts), ..other };
            }
        } else if other.version > self.version {
            *self = other;
        }
    }

    fn expires_at(&self) -> Option<SystemTime> {
        self.expiry
    }
}

/// The condition of a [`MemoryDisk`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskState {
    #[default]
    Working,
    /// Every call fails.
    Failing,
    /// Every call that writes fails.
    Full,
    /// Every call waits for another state.
    Hanging,
}

/// The numbers of rows that have passed through the methods of [`RowStore`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskCounts {
    /// Includes the rows that changed nothing.
    pub merged: u64,
    pub scanned: u64,
    pub removed: u64,
    /// The calls of the included store that merge or look up rows.
    pub calls: u64,
}

impl DiskCounts {
    const fn total(self) -> u64 {
        self.merged + self.scanned + self.removed
    }
}

/// A [`RowStore`] in memory. Clones share their contents. The default has no latency.
#[derive(Clone, Default)]
pub struct MemoryDisk(Arc<Shared>);

#[derive(Default)]
struct Shared {
    contents: Mutex<Contents>,
    state_changed: Notify,
}

#[derive(Default)]
struct Contents {
    /// A row is `None` while it is unreadable.
    tenants: BTreeMap<String, BTreeMap<RowKey, Option<TestRow>>>,
    record: Option<Vec<u8>>,
    state: DiskState,
    latency: Option<Latency>,
    time_per_row: Duration,
    /// The volume of the included store, whose contents the fields above then mirror.
    #[cfg(feature = "virtual-time")]
    volume: Option<annulus::testing::Volume>,
    counts: DiskCounts,
}

struct Latency {
    longest: Duration,
    rng: StdRng,
}

#[derive(Clone, Copy, PartialEq)]
enum Access {
    Read,
    Write,
}

impl MemoryDisk {
    pub fn new() -> Self {
        Self::default()
    }

    /// Makes each later call take a random time up to `longest`. The call takes effect either at its beginning or at
    /// its end, so a process that is killed meanwhile may or may not have changed the disk.
    pub fn set_latency(&self, seed: u64, longest: Duration) {
        self.lock().latency = (!longest.is_zero()).then(|| Latency { longest, rng: StdRng::seed_from_u64(seed) });
    }

    /// Makes each later call also take this long for each row that it reads or writes.
    pub fn set_time_per_row(&self, time: Duration) {
        self.lock().time_per_row = time;
    }

    pub fn set_state(&self, state: DiskState) {
        self.lock().state = state;
        self.0.state_changed.notify_waiters();
    }

    /// Makes a row unreadable until it is written again. Returns `false` if the disk lacks it.
    pub fn corrupt(&self, tenant: &str, key: &RowKey) -> bool {
        self.lock().tenants.get_mut(tenant).and_then(|rows| rows.get_mut(key)).map(Option::take).is_some()
    }

    /// Merges rows at once, without counting them.
    pub fn insert(&self, tenant: &str, rows: impl IntoIterator<Item = TestRow>) {
        let rows = Vec::from_iter(rows);
        #[cfg(feature = "virtual-time")]
        self.insert_into_volume(tenant, &rows);
        self.lock().merge(tenant, rows);
    }

    /// Returns a new disk with these rows and no record, like a restored backup.
    pub fn copy_of_rows(&self) -> Self {
        let copy = Self::new();
        copy.lock().tenants = self.lock().tenants.clone();
        copy
    }

    /// Returns a row, unless it is absent or unreadable.
    pub fn row(&self, tenant: &str, key: &RowKey) -> Option<TestRow> {
        self.lock().tenants.get(tenant)?.get(key)?.clone()
    }

    /// Returns a tenant's readable rows, in the order of their keys.
    pub fn rows(&self, tenant: &str) -> Vec<TestRow> {
        self.lock().tenants.get(tenant).into_iter().flat_map(BTreeMap::values).flatten().cloned().collect()
    }

    /// Returns the tenants that have rows.
    pub fn tenant_names(&self) -> BTreeSet<String> {
        self.lock().tenants.keys().cloned().collect()
    }

    /// Returns the number of rows of all tenants, including deletions and unreadable rows.
    pub fn row_count(&self) -> usize {
        self.lock().tenants.values().map(BTreeMap::len).sum()
    }

    pub fn record(&self) -> Option<Vec<u8>> {
        self.lock().record.clone()
    }

    pub fn set_record(&self, record: Option<Vec<u8>>) {
        self.lock().record = record;
    }

    pub fn counts(&self) -> DiskCounts {
        self.lock().counts
    }

    fn lock(&self) -> MutexGuard<'_, Contents> {
        self.0.contents.lock().unwrap()
    }

    async fn call<T>(&self, access: Access, work: impl FnOnce(&mut Contents) -> T) -> Result<T, &'static str> {
        let mut pauses = [None; 2];
        if let Some(Latency { longest, rng }) = &mut self.lock().latency {
            let side = rng.random_range(0..pauses.len());
            pauses[side] = Some(rng.random_range(Duration::ZERO..=*longest));
        }
        let [before, after] = pauses;
        if let Some(pause) = before {
            tokio::time::sleep(pause).await;
        }
        let state = self.state_after_hang().await;
        let rows_before = self.counts().total();
        let result = match state {
            DiskState::Failing => Err("input/output error"),
            DiskState::Full if access == Access::Write => Err("no space left on device"),
            _ => Ok(work(&mut self.lock())),
        };
        let rows = self.counts().total() - rows_before;
        let busy = self.lock().time_per_row * rows as u32;
        if !busy.is_zero() {
            tokio::time::sleep(busy).await;
        }
        if let Some(pause) = after {
            tokio::time::sleep(pause).await;
        }
        result
    }

    async fn state_after_hang(&self) -> DiskState {
        loop {
            let changed = self.0.state_changed.notified();
            let state = self.lock().state;
            if state != DiskState::Hanging {
                return state;
            }
            changed.await;
        }
    }
}

impl Contents {
    fn merge(&mut self, tenant: &str, rows: impl IntoIterator<Item = TestRow>) {
        for row in rows {
            match self.tenants.entry(tenant.to_owned()).or_default().entry(row.key()).or_default() {
                Some(stored) => stored.merge(row),
                unreadable_or_new => *unreadable_or_new = Some(row),
            }
        }
    }

    fn scan(&mut self, tenant: &str, from: &RowKey, limit: usize) -> Vec<ScannedRow<TestRow>> {
        let unreadable = |key: &RowKey| UnreadableRow { key: key.clone(), reason: "its checksum is wrong".to_owned() };
        let stored = self.tenants.get(tenant).into_iter().flat_map(|rows| rows.range(from.clone()..));
        let rows: Vec<_> = stored.take(limit).map(|(key, row)| row.clone().ok_or_else(|| unreadable(key))).collect();
        self.counts.scanned += rows.len() as u64;
        rows
    }

    fn remove(&mut self, tenant: &str, keys: &[RowKey]) {
        let Some(rows) = self.tenants.get_mut(tenant) else { return };
        for key in keys {
            self.counts.removed += u64::from(rows.remove(key).is_some());
        }
        if rows.is_empty() {
            self.tenants.remove(tenant);
        }
    }
}

impl RowStore for MemoryDisk {
    type Row = TestRow;
    type Error = &'static str;

    async fn merge(&self, tenant: &str, rows: Vec<TestRow>) -> Result<(), Self::Error> {
        let merge = |contents: &mut Contents| {
            contents.counts.merged += rows.len() as u64;
            contents.merge(tenant, rows);
        };
        self.call(Access::Write, merge).await
    }

    async fn scan(&self, tenant: &str, from: &RowKey, limit: usize) -> Result<Vec<ScannedRow<TestRow>>, Self::Error> {
        self.call(Access::Read, |contents| contents.scan(tenant, from, limit)).await
    }

    async fn remove(&self, tenant: &str, keys: Vec<RowKey>) -> Result<(), Self::Error> {
        self.call(Access::Write, |contents| contents.remove(tenant, &keys)).await
    }

    async fn tenants(&self, after: &str, limit: usize) -> Result<Vec<String>, Self::Error> {
        let list = |contents: &mut Contents| {
            let later = contents.tenants.range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
            later.map(|(tenant, _)| tenant.clone()).take(limit).collect()
        };
        self.call(Access::Read, list).await
    }

    async fn load_record(&self) -> Result<Option<Vec<u8>>, Self::Error> {
        self.call(Access::Read, |contents| contents.record.clone()).await
    }

    async fn save_record(&self, record: Vec<u8>) -> Result<(), Self::Error> {
        self.call(Access::Write, |contents| contents.record = Some(record)).await
    }
}
