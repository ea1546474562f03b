//! The interface through which the procedures call a store, without knowing the type of its rows.

use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, TryFutureExt as _};

use super::encoding::{Entry, MAX_STORED_ROW, key_of};
use super::message::Failure;
use super::row::{RowKey, RowStore, ScannedRow};

/// The result of a call to a store.
pub type Call<'a, T> = BoxFuture<'a, Result<T, Failure>>;

/// The reason for a merge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A put, which a store may refuse in order to keep rows small, or to keep room for copies.
    Client,
    /// Another replica has the rows already.
    Copy,
}

/// The rows that a scan asks for.
#[derive(Clone, Debug)]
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
}

/// The result of a scan.
#[derive(Debug, Default)]
pub struct Scanned {
    /// The rows, in the order of their keys.
    pub rows: Vec<ScannedRow<Entry>>,
    /// Where the next scan begins, or `None` at the end of the range.
    pub next: Option<RowKey>,
    bytes: usize,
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

/// A store of encoded rows. Methods without a comment are those of [`RowStore`].
#[allow(missing_docs)]
pub trait AnyStore: Send + Sync {
    /// Stores the other rows even if one is refused.
    fn merge<'a>(&'a self, tenant: &'a str, rows: Vec<Entry>, origin: Origin) -> Call<'a, ()>;
    fn scan<'a>(&'a self, scan: &'a Scan) -> Call<'a, Scanned>;
    fn remove<'a>(&'a self, tenant: &'a str, keys: Vec<RowKey>) -> Call<'a, ()>;
    fn tenants<'a>(&'a self, after: &'a str, limit: usize) -> Call<'a, Vec<String>>;
    fn load_record(&self) -> Call<'_, Option<Vec<u8>>>;
    fn save_record(&self, record: Vec<u8>) -> Call<'_, ()>;

    /// Describes the lack of room for which the store refuses clients' puts at present.
    fn lack_of_room(&self) -> Option<String> {
        None
    }
}

/// Makes a [`RowStore`] an [`AnyStore`].
pub(super) struct Typed<S>(pub(super) S);

impl<S: RowStore> AnyStore for Typed<S> {
    fn merge<'a>(&'a self, tenant: &'a str, rows: Vec<Entry>, _: Origin) -> Call<'a, ()> {
        let merged = async move {
            let mut decoded = Vec::with_capacity(rows.len());
            let mut outcome = Ok(());
            for entry in rows {
                match entry.decode_whole() {
                    Ok(row) => decoded.push(row),
                    Err(reason) => outcome = Err(Failure::bad_row(tenant, &entry.key, &reason)),
                }
            }
            if !decoded.is_empty() {
                self.0.merge(tenant, decoded).await.map_err(Failure::store)?;
            }
            outcome
        };
        merged.boxed()
    }

    fn scan<'a>(&'a self, scan: &'a Scan) -> Call<'a, Scanned> {
        let scanned = async move {
            let mut scanned = Scanned::default();
            let mut from = scan.from.clone();
            // The store cannot stop at the end of a range. Calls that begin small read few rows beyond it.
            let mut limit = if scan.until.is_some() { 1 } else { scan.limit };
            loop {
                let rows = self.0.scan(&scan.tenant, &from, limit).await.map_err(Failure::store)?;
                if rows.is_empty() {
                    return Ok(scanned);
                }
                for row in rows {
                    let row = row.and_then(|row| Entry::encode(&row, MAX_STORED_ROW));
                    if *key_of(&row) < from {
                        let rule = "scan must return rows in the order of their keys' bytes, and none below `from`";
                        return Err(Failure::store(rule));
                    }
                    from = key_of(&row).successor();
                    if !scanned.push(scan, row) {
                        return Ok(scanned);
                    }
                }
                limit = limit.saturating_mul(8).min(scan.limit - scanned.rows.len());
            }
        };
        scanned.boxed()
    }

    fn remove<'a>(&'a self, tenant: &'a str, keys: Vec<RowKey>) -> Call<'a, ()> {
        async move { self.0.remove(tenant, keys).await }.map_err(Failure::store).boxed()
    }

    fn tenants<'a>(&'a self, after: &'a str, limit: usize) -> Call<'a, Vec<String>> {
        async move { self.0.tenants(after, limit).await }.map_err(Failure::store).boxed()
    }

    fn load_record(&self) -> Call<'_, Option<Vec<u8>>> {
        async move { self.0.load_record().await }.map_err(Failure::store).boxed()
    }

    fn save_record(&self, record: Vec<u8>) -> Call<'_, ()> {
        async move { self.0.save_record(record).await }.map_err(Failure::store).boxed()
    }
}
