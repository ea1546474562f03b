//! Makes the application's [`RowStore`] an [`AnyStore`].

use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::future::join_all;
use futures_util::{FutureExt as _, TryFutureExt as _};

use super::any_store::{AnyStore, Call, Found, Lookup, MAX_CONCURRENT, Origin, Outcome, Scan, Scanned};
use super::encoding::{Entry, MAX_STORED_ROW, key_of};
use super::message::{Failure, TenantRows};
use super::row::{RowKey, RowStore};
use super::selection::Position;

/// The size that is assumed for a row before any has been read.
const FIRST_ROW_BYTES: usize = 16 << 10;

pub(super) struct Typed<S> {
    store: S,
    /// The mean size of the last rows that were read. The store cannot stop at a size, so this limits the next call.
    row_bytes: AtomicUsize,
}

impl<S: RowStore> Typed<S> {
    pub(super) const fn new(store: S) -> Self {
        Self { store, row_bytes: AtomicUsize::new(FIRST_ROW_BYTES) }
    }

    fn rows_within(&self, bytes: usize) -> usize {
        bytes.div_ceil(self.row_bytes.load(Ordering::Relaxed)).max(1)
    }

    async fn merge_part(&self, TenantRows { tenant, rows }: TenantRows) -> Outcome {
        let mut decoded = Vec::with_capacity(rows.len());
        let mut outcome = Ok(());
        for entry in rows {
            match entry.decode_whole() {
                Ok(row) => decoded.push(row),
                Err(reason) => outcome = Err(Failure::bad_row(&tenant, &entry.key, &reason)),
            }
        }
        if !decoded.is_empty() {
            self.store.merge(&tenant, decoded).await.map_err(Failure::store)?;
        }
        outcome
    }

    async fn get(&self, Position { tenant, key }: &Position) -> Found {
        let scan = Scan {
            tenant: tenant.clone(),
            from: key.clone(),
            until: Some(key.successor()),
            limit: 1,
            max_bytes: usize::MAX,
            needs_expiry: true,
            filter: None,
        };
        Ok(self.scan_pages(&scan).await?.rows.pop())
    }

    async fn scan_pages(&self, scan: &Scan) -> Result<Scanned, Failure> {
        let mut scanned = Scanned::default();
        let mut from = scan.from.clone();
        // The store cannot stop at the end of a range. Calls that begin small read few rows beyond it.
        let mut limit = if scan.until.is_some() { 1 } else { scan.limit };
        loop {
            limit = limit.min(scan.limit - scanned.rows.len()).min(self.rows_within(scan.max_bytes - scanned.bytes));
            let rows = self.store.scan(&scan.tenant, &from, limit).await.map_err(Failure::store)?;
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
                let wants_more = scanned.push(scan, row);
                if let Some(mean) = scanned.bytes.checked_div(scanned.rows.len()) {
                    self.row_bytes.store(mean.max(1), Ordering::Relaxed);
                }
                if !wants_more {
                    return Ok(scanned);
                }
            }
            limit = limit.saturating_mul(8);
        }
    }
}

/// A panic fails only its own request, and not those that share a message with it.
async fn guarded<T>(call: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    AssertUnwindSafe(call).catch_unwind().await.unwrap_or_else(|_| Err(Failure::panicked()))
}

impl<S: RowStore> AnyStore for Typed<S> {
    fn merge(&self, parts: Vec<TenantRows>, _: Origin) -> Call<'_, Vec<Outcome>> {
        join_all(parts.into_iter().map(|part| guarded(self.merge_part(part)))).map(Ok).boxed()
    }

    fn look_up(&self, lookup: Lookup) -> Call<'_, Vec<Found>> {
        let results = async move {
            let keys = lookup.keys.iter().take(self.rows_within(lookup.max_bytes).min(MAX_CONCURRENT));
            let calls: Vec<_> = keys.map(|at| guarded(self.get(at))).collect();
            Ok(lookup.limit(join_all(calls).await))
        };
        results.boxed()
    }

    fn scan<'a>(&'a self, scan: &'a Scan) -> Call<'a, Scanned> {
        self.scan_pages(scan).boxed()
    }

    fn remove<'a>(&'a self, tenant: &'a str, keys: Vec<RowKey>) -> Call<'a, ()> {
        async move { self.store.remove(tenant, keys).await }.map_err(Failure::store).boxed()
    }

    fn tenants<'a>(&'a self, after: &'a str, limit: usize) -> Call<'a, Vec<String>> {
        async move { self.store.tenants(after, limit).await }.map_err(Failure::store).boxed()
    }

    fn load_record(&self) -> Call<'_, Option<Vec<u8>>> {
        async move { self.store.load_record().await }.map_err(Failure::store).boxed()
    }

    fn save_record(&self, record: Vec<u8>) -> Call<'_, ()> {
        async move { self.store.save_record(record).await }.map_err(Failure::store).boxed()
    }
}
