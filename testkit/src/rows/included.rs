//! Puts the twin of the included store behind a [`MemoryDisk`], which adds its faults and mirrors its rows.

use std::convert::Infallible;
use std::ops::Range;
use std::sync::Arc;

use annulus::instances::InstanceActorError;
use annulus::rows::{Replicated, ReplicatedBuilder, Row as _, RowKey, RowStore, ScannedRow};
use annulus::testing::Volume;
use annulus_core::rows::model::any_store::{AnyStore, Call, Found, Lookup, Origin, Outcome, Scan, Scanned};
use annulus_core::rows::model::log::LogPage;
use annulus_core::rows::model::message::{Failure, TenantRows};
use futures_util::FutureExt as _;

use super::{Access, Contents, MemoryDisk, TestRow};

impl MemoryDisk {
    /// Returns a disk on which [`MemoryDisk::start`] runs the included store.
    pub fn included() -> Self {
        let disk = Self::new();
        disk.lock().volume = Some(Volume::default());
        disk
    }

    /// Returns the volume of a disk with the included store.
    pub fn volume(&self) -> Option<Volume> {
        self.lock().volume.clone()
    }

    /// Returns a copy of a disk with the included store, with its record.
    pub fn snapshot(&self) -> Self {
        let copy = self.copy_of_rows();
        copy.set_record(self.record());
        copy.lock().volume = Some(self.volume().unwrap().snapshot());
        copy
    }

    /// Returns whether the included store refuses clients' puts.
    pub fn lacks_room(&self) -> bool {
        self.volume().is_some_and(|volume| volume.store::<TestRow>().into_any_store().lack_of_room().is_some())
    }

    /// Starts an instance's rows on this disk.
    pub async fn start(self, builder: ReplicatedBuilder<TestRow>) -> Result<Replicated<TestRow>, InstanceActorError> {
        match self.volume() {
            Some(volume) => {
                builder.start(Included { store: volume.store::<TestRow>().into_any_store(), disk: self }).await
            }
            None => builder.start(self).await,
        }
    }

    pub(super) fn insert_into_volume(&self, tenant: &str, rows: &[TestRow]) {
        if let Some(volume) = self.volume() {
            at_once(volume.store().merge(tenant, rows.to_vec())).unwrap();
        }
    }
}

struct Included {
    disk: MemoryDisk,
    store: Arc<dyn AnyStore>,
}

/// The twin's calls never wait.
fn at_once<T>(call: impl Future<Output = T>) -> T {
    tokio::task::unconstrained(call).now_or_never().unwrap()
}

impl Included {
    fn call<'a, T: Send + 'a>(
        &'a self,
        access: Access,
        work: impl FnOnce(&mut Contents) -> Result<T, Failure> + Send + 'a,
    ) -> Call<'a, T> {
        async move { self.disk.call(access, work).await.map_err(Failure::store)? }.boxed()
    }
}

impl Contents {
    /// Copies the volume's version of a key.
    fn mirror(&mut self, tenant: &str, key: &RowKey) {
        let store = self.volume.as_ref().unwrap().store::<TestRow>();
        let first = at_once(store.scan(tenant, key, 1)).unwrap().into_iter().flatten();
        self.merge(tenant, first.filter(|row| row.key() == *key));
    }
}

impl AnyStore for Included {
    fn merge(&self, parts: Vec<TenantRows>, origin: Origin) -> Call<'_, Vec<Outcome>> {
        self.call(Access::Write, move |contents| {
            let outcomes = at_once(self.store.merge(parts.clone(), origin));
            for TenantRows { tenant, rows } in parts {
                contents.counts.merged += rows.len() as u64;
                rows.iter().for_each(|row| contents.mirror(&tenant, row.key()));
            }
            contents.counts.calls += 1;
            outcomes
        })
    }

    fn look_up(&self, lookup: Lookup) -> Call<'_, Vec<Found>> {
        self.call(Access::Read, |contents| {
            let results = at_once(self.store.look_up(lookup))?;
            contents.counts.scanned += results.iter().flatten().flatten().count() as u64;
            contents.counts.calls += 1;
            Ok(results)
        })
    }

    fn scan<'a>(&'a self, scan: &'a Scan) -> Call<'a, Scanned> {
        self.call(Access::Read, |contents| {
            at_once(self.store.scan(scan)).inspect(|scanned| contents.counts.scanned += scanned.rows.len() as u64)
        })
    }

    fn remove<'a>(&'a self, tenant: &'a str, keys: Vec<RowKey>) -> Call<'a, ()> {
        self.call(Access::Write, move |contents| {
            contents.remove(tenant, &keys);
            at_once(self.store.remove(tenant, keys))
        })
    }

    fn tenants<'a>(&'a self, after: &'a str, limit: usize) -> Call<'a, Vec<String>> {
        self.call(Access::Read, move |_| at_once(self.store.tenants(after, limit)))
    }

    fn load_record(&self) -> Call<'_, Option<Vec<u8>>> {
        self.call(Access::Read, |_| at_once(self.store.load_record()))
    }

    fn save_record(&self, record: Vec<u8>) -> Call<'_, ()> {
        self.call(Access::Write, |contents| {
            contents.record = Some(record.clone());
            at_once(self.store.save_record(record))
        })
    }

    fn lack_of_room(&self) -> Option<String> {
        self.store.lack_of_room()
    }

    fn log_end(&self) -> Option<u64> {
        self.store.log_end()
    }

    fn read_log(&self, numbers: Range<u64>) -> Call<'_, Option<LogPage>> {
        self.call(Access::Read, |_| at_once(self.store.read_log(numbers)))
    }

    fn count(&self, tenants: Vec<String>) -> Call<'_, Option<Vec<u64>>> {
        self.call(Access::Read, |_| at_once(self.store.count(tenants)))
    }

    fn load_notes(&self) -> Call<'_, Option<Vec<u8>>> {
        self.call(Access::Read, |_| at_once(self.store.load_notes()))
    }

    fn save_notes(&self, notes: Vec<u8>) -> Call<'_, ()> {
        self.call(Access::Write, |_| at_once(self.store.save_notes(notes)))
    }
}

/// A node calls only the last method.
impl RowStore for Included {
    type Row = TestRow;
    type Error = Infallible;

    async fn merge(&self, _: &str, _: Vec<TestRow>) -> Result<(), Infallible> {
        unreachable!()
    }

    async fn scan(&self, _: &str, _: &RowKey, _: usize) -> Result<Vec<ScannedRow<TestRow>>, Infallible> {
        unreachable!()
    }

    async fn remove(&self, _: &str, _: Vec<RowKey>) -> Result<(), Infallible> {
        unreachable!()
    }

    async fn tenants(&self, _: &str, _: usize) -> Result<Vec<String>, Infallible> {
        unreachable!()
    }

    async fn load_record(&self) -> Result<Option<Vec<u8>>, Infallible> {
        unreachable!()
    }

    async fn save_record(&self, _: Vec<u8>) -> Result<(), Infallible> {
        unreachable!()
    }

    fn into_any_store(self) -> Arc<dyn AnyStore> {
        Arc::new(self)
    }
}
