//! The interface through which the procedures call a store, without knowing the type of its rows.

use std::ops::Range;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, ok};

use super::encoding::{Entry, key_of};
use super::log::LogPage;
use super::message::{Failure, TenantRows};
use super::row::{RowKey, ScannedRow};
use super::selection::{Position, Selection};
use super::view::View;

/// The number of calls that one request makes side by side. A store may run them one after another.
pub(crate) const MAX_CONCURRENT: usize = 64;

/// The result of a call to a store.
pub type Call<'a, T> = BoxFuture<'a, Result<T, Failure>>;

/// The result of one part of a merge.
pub type Outcome = Result<(), Failure>;

/// The result for one key of a [`Lookup`].
pub type Found = Result<Option<ScannedRow<Entry>>, Failure>;

/// The reason for a merge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A put, which a store may refuse in order to keep rows small, or to keep room for copies.
    Client,
    /// Another replica has the rows already.
    Copy,
}

/// Single rows that are read in one call.
#[derive(Clone, Debug)]
pub struct Lookup {
    /// The rows' tenants and keys.
    pub keys: Arc<[Position]>,
    /// The size at which the result takes no further row.
    pub max_bytes: usize,
    /// See [`Scan::needs_expiry`].
    pub needs_expiry: bool,
}

impl Lookup {
    /// Takes results until their size reaches `max_bytes`.
    pub(crate) fn limit(&self, results: impl IntoIterator<Item = Found>) -> Vec<Found> {
        let mut taken = Vec::new();
        let mut bytes = 0;
        for found in results {
            if let Ok(Some(Ok(row))) = &found {
                bytes += row.size();
            }
            taken.push(found);
            if bytes >= self.max_bytes {
                break;
            }
        }
        taken
    }
}

/// The keys that a pass wants.
pub struct Filter {
    pub(crate) view: Arc<View>,
    pub(crate) selection: Selection,
}

/// The rows that a scan asks for.
#[derive(Clone)]
pub struct Scan {
    /// The rows' tenant.
    pub tenant: String,
    /// The lowest key.
    pub from: RowKey,
    /// The first key beyond the range.
    pub until: Option<RowKey>,
    /// The maximum number of rows.
    pub limit: usize,
    /// The size at which the result takes no further row.
    pub max_bytes: usize,
    /// Whether the rows must come with their expiry, for which a store has to decode them.
    pub needs_expiry: bool,
    /// A store may leave out the rows that this does not select.
    pub filter: Option<Arc<Filter>>,
}

/// The result of a scan.
#[derive(Debug, Default)]
pub struct Scanned {
    /// The rows, in the order of their keys.
    pub rows: Vec<ScannedRow<Entry>>,
    /// Where the next scan begins, or `None` at the end of the range.
    pub next: Option<RowKey>,
    pub(super) bytes: usize,
}

impl Scanned {
    /// Takes the next row of the tenant, unless it is beyond the range. Returns whether the scan wants another.
    pub(crate) fn push(&mut self, scan: &Scan, row: ScannedRow<Entry>) -> bool {
        let is_in_range = |key: &RowKey| scan.until.as_ref().is_none_or(|until| key < until);
        let key = key_of(&row);
        if !is_in_range(key) {
            return false;
        }
        self.bytes += row.as_ref().map_or_else(|row| key.as_bytes().len() + row.reason.len(), Entry::size);
        let is_full = self.rows.len() + 1 >= scan.limit || self.bytes >= scan.max_bytes;
        if is_full {
            self.next = Some(key.successor()).filter(is_in_range);
        }
        self.rows.push(row);
        !is_full
    }
}

/// A store of encoded rows. Methods without a comment are those of [`RowStore`](super::row::RowStore).
///
/// Only the included store has a log, notes and counts. The defaults are those of a store without them.
#[allow(missing_docs)]
pub trait AnyStore: Send + Sync {
    /// Returns the outcome of each part. Stores the other rows even if one is refused.
    fn merge(&self, parts: Vec<TenantRows>, origin: Origin) -> Call<'_, Vec<Outcome>>;
    /// Returns the results for the first keys, and at least one.
    fn look_up(&self, lookup: Lookup) -> Call<'_, Vec<Found>>;
    fn scan<'a>(&'a self, scan: &'a Scan) -> Call<'a, Scanned>;
    fn remove<'a>(&'a self, tenant: &'a str, keys: Vec<RowKey>) -> Call<'a, ()>;
    fn tenants<'a>(&'a self, after: &'a str, limit: usize) -> Call<'a, Vec<String>>;
    fn load_record(&self) -> Call<'_, Option<Vec<u8>>>;
    fn save_record(&self, record: Vec<u8>) -> Call<'_, ()>;

    /// Describes the lack of room for which the store refuses clients' puts at present.
    fn lack_of_room(&self) -> Option<String> {
        None
    }

    /// Returns the number of the log's next entry. All earlier ones are synced. Must not block.
    fn log_end(&self) -> Option<u64> {
        None
    }

    /// Returns the first entries in a range of the log, or `None` if it lacks them.
    fn read_log(&self, _numbers: Range<u64>) -> Call<'_, Option<LogPage>> {
        ok(None).boxed()
    }

    /// Returns the number of rows of each tenant, without reading them.
    fn count(&self, _tenants: Vec<String>) -> Call<'_, Option<Vec<u64>>> {
        ok(None).boxed()
    }

    /// Returns the bytes of the last [`save_notes`](Self::save_notes).
    fn load_notes(&self) -> Call<'_, Option<Vec<u8>>> {
        ok(None).boxed()
    }

    /// Replaces the encoded [`Notes`](crate::rows::decisions::notes::Notes), and returns when they are on disk.
    fn save_notes(&self, _notes: Vec<u8>) -> Call<'_, ()> {
        ok(()).boxed()
    }
}
