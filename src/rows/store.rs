//! The included store. Its logic is in [`annulus_core::rows::store`], and an [`Engine`] runs that.

#[cfg(feature = "row-store")]
mod database;
#[cfg(feature = "row-store")]
mod files;
#[cfg(feature = "row-store")]
mod journal;
#[cfg(feature = "testing")]
pub(crate) mod volume;
#[cfg(feature = "row-store")]
mod witness;
#[cfg(feature = "row-store")]
mod written;

use std::marker::PhantomData;
use std::ops::Range;
use std::panic::catch_unwind;
use std::sync::Arc;
use std::{fmt, io};

use annulus_core::rows::model::any_store::{AnyStore, Call, Found, Lookup, Origin, Outcome, Scan, Scanned};
use annulus_core::rows::model::encoding::{Entry, MAX_STORED_ROW};
use annulus_core::rows::model::log::LogPage;
use annulus_core::rows::model::message::{Failure, TenantRows};
use annulus_core::rows::store::reading::{self, Expiry, expiry_of};
use annulus_core::rows::store::writing::{Change, Merge, merge_versions};
use annulus_core::rows::store::{Tables, log, notes_slot, record_slot};
use futures_util::FutureExt as _;
use tokio::sync::oneshot;

use super::{Row, RowKey, RowStore, ScannedRow, UnreadableRow};

/// A read, which gets the tables or the reason why they are closed.
type Read = Box<dyn FnOnce(Result<&dyn Tables, String>) + Send>;

/// Decides where and when reads and changes run.
trait Engine: Send + Sync {
    fn read(&self, read: Read);

    /// Returns the outcome of each change.
    fn write(&self, changes: Vec<Change>) -> Call<'static, Vec<Outcome>>;

    /// See [`AnyStore::log_end`].
    fn log_end(&self) -> u64;

    /// See [`AnyStore::lack_of_room`]. Must not block.
    fn lack_of_room(&self) -> Option<String>;
}

/// The rows of one instance, in a directory. Pass it to [`ReplicatedBuilder::start`](super::ReplicatedBuilder::start).
///
/// [`open`](Self::open) requires the feature `row-store`. Tests in virtual time get the same store in memory from
/// `annulus::testing::Volume`.
///
/// - A write is visible only once it is synced. After an error of the disk, the store opens its files again by itself.
/// - It refuses clients' puts when the disk is nearly full, and so keeps the room that moving rows needs.
/// - It refuses a put that would make a row grow beyond 4 MiB.
/// - It logs the keys of the last puts, so that a repair reads only the rows that were missed.
///
/// The methods of [`RowStore`] read and write only this instance's disk, as for an import before the start.
pub struct DiskStore<R> {
    encoded: Encoded,
    row: PhantomData<fn() -> R>,
}

impl<R: Row> DiskStore<R> {
    /// Opens the store in `directory`, or creates both. Blocks the thread, and so does dropping the store.
    ///
    /// # Errors
    /// Fails if the directory cannot be written or is in use. Also fails if the store is damaged or
    /// has lost a write that it had acknowledged.
    #[cfg(feature = "row-store")]
    pub fn open(directory: impl AsRef<std::path::Path>) -> io::Result<Self> {
        files::Files::open(directory.as_ref(), database::Start::Usual).map(Self::new)
    }

    /// Opens a directory that comes from a backup, a snapshot or another instance. The store keeps its rows and drops
    /// its record, so that it joins as a new disk. Use this for one start only.
    ///
    /// # Errors
    /// Fails like [`open`](Self::open), but accepts lost writes. Also fails if the directory has no store.
    #[cfg(feature = "row-store")]
    pub fn open_restored(directory: impl AsRef<std::path::Path>) -> io::Result<Self> {
        files::Files::open(directory.as_ref(), database::Start::Restored).map(Self::new)
    }

    fn new(engine: impl Engine + 'static) -> Self {
        let encoded = Encoded { engine: Box::new(engine), merge: merge_guarded::<R>, expiry: expiry_of::<R> };
        Self { encoded, row: PhantomData }
    }
}

impl<R> fmt::Debug for DiskStore<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskStore").finish_non_exhaustive()
    }
}

impl<R: Row> RowStore for DiskStore<R> {
    type Row = R;
    type Error = io::Error;

    async fn merge(&self, tenant: &str, rows: Vec<R>) -> io::Result<()> {
        let encode = |row: R| Entry::encode(&row, MAX_STORED_ROW).map_err(|row| io::Error::other(row.reason));
        let rows = rows.into_iter().map(encode).collect::<io::Result<_>>()?;
        let part = TenantRows { tenant: tenant.to_owned(), rows };
        self.encoded
            .change(Change::Merge { part, origin: Origin::Copy, merge: self.encoded.merge })
            .await
            .map_err(io_error)
    }

    async fn scan(&self, tenant: &str, from: &RowKey, limit: usize) -> io::Result<Vec<ScannedRow<R>>> {
        let tenant = tenant.to_owned();
        let scan = Scan {
            tenant,
            from: from.clone(),
            until: None,
            limit,
            max_bytes: usize::MAX,
            needs_expiry: false,
            filter: None,
        };
        let scanned = self.encoded.scan(&scan).await.map_err(io_error)?;
        let decode = |row: Entry| row.decode_whole().map_err(|reason| UnreadableRow { key: row.key().clone(), reason });
        Ok(scanned.rows.into_iter().take(limit).map(|row| row.and_then(decode)).collect())
    }

    async fn remove(&self, tenant: &str, keys: Vec<RowKey>) -> io::Result<()> {
        self.encoded.remove(tenant, keys).await.map_err(io_error)
    }

    async fn tenants(&self, after: &str, limit: usize) -> io::Result<Vec<String>> {
        self.encoded.tenants(after, limit).await.map_err(io_error)
    }

    async fn load_record(&self) -> io::Result<Option<Vec<u8>>> {
        self.encoded.load_record().await.map_err(io_error)
    }

    async fn save_record(&self, record: Vec<u8>) -> io::Result<()> {
        self.encoded.save_record(record).await.map_err(io_error)
    }

    fn into_any_store(self) -> Arc<dyn AnyStore> {
        Arc::new(self.encoded)
    }
}

/// A panic in the application's code fails only its row, and not the writes that share its sync.
fn merge_guarded<R: Row>(new: &Entry, stored: Option<&Entry>) -> Result<Vec<u8>, String> {
    catch_unwind(|| merge_versions::<R>(new, stored)).unwrap_or_else(|_| Err("its merge has panicked".to_owned()))
}

fn io_error(failure: Failure) -> io::Error {
    match failure {
        Failure::Store(text) => io::Error::other(text),
        Failure::NoRoom(text) => io::Error::new(io::ErrorKind::StorageFull, text),
        refusal => io::Error::new(io::ErrorKind::InvalidData, refusal),
    }
}

/// The part of a store that does not depend on the type of its rows.
struct Encoded {
    engine: Box<dyn Engine>,
    merge: Merge,
    expiry: Expiry,
}

impl Encoded {
    fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&dyn Tables) -> Result<T, String> + Send + 'static,
    ) -> Call<'static, T> {
        let (sender, result) = oneshot::channel();
        self.engine.read(Box::new(move |tables| drop(sender.send(tables.and_then(read).map_err(Failure::store)))));
        answer(result)
    }

    fn change(&self, change: Change) -> Call<'static, ()> {
        self.engine.write(vec![change]).map(|outcomes| outcomes?.into_iter().collect()).boxed()
    }
}

/// Waits for the result of a call that runs elsewhere.
fn answer<T: Send + 'static>(result: oneshot::Receiver<Result<T, Failure>>) -> Call<'static, T> {
    result.map(|result| result.unwrap_or_else(|_| Err(Failure::panicked()))).boxed()
}

impl AnyStore for Encoded {
    fn merge(&self, parts: Vec<TenantRows>, origin: Origin) -> Call<'_, Vec<Outcome>> {
        self.engine.write(parts.into_iter().map(|part| Change::Merge { part, origin, merge: self.merge }).collect())
    }

    fn look_up(&self, lookup: Lookup) -> Call<'_, Vec<Found>> {
        let expiry = self.expiry;
        self.read(move |tables| Ok(reading::look_up(tables, &lookup, expiry)))
    }

    fn scan<'a>(&'a self, scan: &'a Scan) -> Call<'a, Scanned> {
        let scan = scan.clone();
        let expiry = self.expiry;
        self.read(move |tables| reading::scan(tables, &scan, expiry))
    }

    fn remove<'a>(&'a self, tenant: &'a str, keys: Vec<RowKey>) -> Call<'a, ()> {
        self.change(Change::Remove { tenant: tenant.to_owned(), keys })
    }

    fn tenants<'a>(&'a self, after: &'a str, limit: usize) -> Call<'a, Vec<String>> {
        let after = after.to_owned();
        self.read(move |tables| reading::tenants(tables, &after, limit))
    }

    fn load_record(&self) -> Call<'_, Option<Vec<u8>>> {
        self.read(|tables| tables.get(&record_slot()))
    }

    fn save_record(&self, record: Vec<u8>) -> Call<'_, ()> {
        self.change(Change::Save { slot: record_slot(), bytes: record })
    }

    fn lack_of_room(&self) -> Option<String> {
        self.engine.lack_of_room()
    }

    fn log_end(&self) -> Option<u64> {
        Some(self.engine.log_end())
    }

    fn read_log(&self, numbers: Range<u64>) -> Call<'_, Option<LogPage>> {
        self.read(|tables| log::read(tables, numbers))
    }

    fn count(&self, tenants: Vec<String>) -> Call<'_, Option<Vec<u64>>> {
        self.read(move |tables| tenants.iter().map(|name| reading::count(tables, name).map(Some)).collect())
    }

    fn load_notes(&self) -> Call<'_, Option<Vec<u8>>> {
        self.read(|tables| tables.get(&notes_slot()))
    }

    fn save_notes(&self, notes: Vec<u8>) -> Call<'_, ()> {
        self.change(Change::Save { slot: notes_slot(), bytes: notes })
    }
}
