//! A store with a short log and with notes, like the included one.

use std::ops::Range;
use std::sync::Arc;

use futures_util::{FutureExt as _, TryFutureExt as _};

use super::store::{Store, Volume};
use crate::rows::model::any_store::{AnyStore, Call, Found, Lookup, Origin, Outcome, Scan, Scanned};
use crate::rows::model::log::{LogPage, Writes};
use crate::rows::model::message::{Failure, TenantRows, Version};
use crate::rows::model::row::{RowKey, RowStore as _};

/// The number of entries that can still be read.
const KEPT: u64 = 100;

/// The number of entries in a page.
const PAGE: u64 = 20;

pub(super) struct Logged {
    store: Store,
    rows: Arc<dyn AnyStore>,
    /// Whether its pages lack all writes. No acknowledged row may depend on them.
    hides_writes: bool,
}

impl Logged {
    pub(super) fn on(store: Store, hides_writes: bool) -> Arc<dyn AnyStore> {
        Arc::new(Self { rows: store.clone().into_any_store(), store, hides_writes })
    }

    fn call<'a, T: Send + 'a>(&'a self, call: impl FnOnce(&mut Volume) -> T + Send + 'a) -> Call<'a, T> {
        self.store.call(call).map_err(Failure::store).boxed()
    }
}

impl AnyStore for Logged {
    fn merge(&self, parts: Vec<TenantRows>, origin: Origin) -> Call<'_, Vec<Outcome>> {
        let merge = move |volume: &mut Volume, TenantRows { tenant, rows }| {
            rows.iter().for_each(|row| volume.merge(&tenant, row.decode_whole().unwrap()));
            let versions = rows.iter().map(|row| Version { key: row.key.clone(), digest: row.fingerprint(&tenant) });
            volume.log.extend(
                (origin == Origin::Client).then(|| Writes { versions: versions.collect(), tenant: tenant.clone() }),
            );
            Ok(())
        };
        self.call(move |volume| parts.into_iter().map(|part| merge(volume, part)).collect())
    }

    fn look_up(&self, lookup: Lookup) -> Call<'_, Vec<Found>> {
        self.rows.look_up(lookup)
    }

    fn scan<'a>(&'a self, scan: &'a Scan) -> Call<'a, Scanned> {
        self.rows.scan(scan)
    }

    fn remove<'a>(&'a self, tenant: &'a str, keys: Vec<RowKey>) -> Call<'a, ()> {
        self.rows.remove(tenant, keys)
    }

    fn tenants<'a>(&'a self, after: &'a str, limit: usize) -> Call<'a, Vec<String>> {
        self.rows.tenants(after, limit)
    }

    fn load_record(&self) -> Call<'_, Option<Vec<u8>>> {
        self.rows.load_record()
    }

    fn save_record(&self, record: Vec<u8>) -> Call<'_, ()> {
        self.rows.save_record(record)
    }

    fn log_end(&self) -> Option<u64> {
        Some(self.store.volume.lock().log.len() as u64)
    }

    fn read_log(&self, numbers: Range<u64>) -> Call<'_, Option<LogPage>> {
        self.call(move |volume| {
            let next = numbers.end.min(numbers.start + PAGE);
            let entries = &volume.log[numbers.start as usize..next as usize];
            let writes = if self.hides_writes { Vec::new() } else { entries.to_vec() };
            (numbers.start + KEPT >= numbers.end).then_some(LogPage { writes, next })
        })
    }

    fn load_notes(&self) -> Call<'_, Option<Vec<u8>>> {
        self.call(|volume| volume.notes.clone())
    }

    fn save_notes(&self, notes: Vec<u8>) -> Call<'_, ()> {
        self.call(|volume| volume.notes = Some(notes))
    }
}
