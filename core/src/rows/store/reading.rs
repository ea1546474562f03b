//! Reads rows and tenants.

use std::ops::ControlFlow::{Break, Continue};
use std::time::Duration;

use super::{Slot, TABLES, Tables, keys};
use crate::payload::from_payload;
use crate::rows::model::any_store::{Filter, Found, Lookup, Scan, Scanned};
use crate::rows::model::encoding::{Entry, expiry};
use crate::rows::model::message::Failure;
use crate::rows::model::row::{Row, RowKey};
use crate::rows::model::selection::Position;

/// The amount of unselected rows that a scan passes before it looks for the next selected range, which costs more.
const PASSED_BYTES: usize = 32 << 10;

/// The least that an unselected row counts towards that.
const PASSED_ROW: usize = 1 << 10;

/// Returns the expiry of an encoded row. See [`expiry_of`].
pub type Expiry = fn(&Entry) -> Option<Duration>;

/// Returns a row's expiry, unless this program cannot read the whole row. An unknown field may say to keep it.
#[must_use]
pub fn expiry_of<R: Row>(row: &Entry) -> Option<Duration> {
    expiry(&from_payload::<R>(&row.bytes).ok()?).filter(|_| row.decode_whole::<R>().is_ok())
}

fn entry(key: RowKey, bytes: Vec<u8>, expiry: Option<Expiry>) -> Entry {
    let row = Entry { key, bytes, expiry: None };
    Entry { expiry: expiry.and_then(|expiry| expiry(&row)), ..row }
}

/// Returns the results for the first keys of a lookup.
pub fn look_up(tables: &dyn Tables, lookup: &Lookup, expiry: Expiry) -> Vec<Found> {
    let get = |Position { tenant, key }: &Position| {
        let bytes = tables.get(&keys::slot_of(tenant, key)).map_err(Failure::store)?;
        Ok(bytes.map(|bytes| Ok(entry(key.clone(), bytes, lookup.needs_expiry.then_some(expiry)))))
    };
    lookup.limit(lookup.keys.iter().map(get))
}

/// Returns the rows of a scan. Of those that its filter does not select, it reads at most the keys.
pub fn scan(tables: &dyn Tables, scan: &Scan, expiry: Expiry) -> Result<Scanned, String> {
    let Scan { tenant, filter, .. } = scan;
    let until = scan.until.as_ref().map(|until| keys::slot_of(tenant, until));
    let last_table = until.as_ref().map_or(TABLES - 1, |until| until.table);
    let end = until.map_or_else(|| keys::after_tenant(tenant), |until| until.key);
    let filter = filter.as_deref().map(|Filter { view, selection }| (view, selection, view.shards(tenant)));

    let mut scanned = Scanned::default();
    let mut passed = 0;
    let mut next = Some(keys::slot_of(tenant, &scan.from));
    while let Some(from) = next.take().filter(|from| from.table <= last_table && from.key < end) {
        next = Some(Slot { table: from.table + 1, key: from.key.clone() });
        tables.visit(from.table, from.key..end.clone(), &mut |key, value| {
            let key = keys::row_key_of(tenant, key);
            if let Some((view, selection, shards)) = &filter
                && !selection.has_key(shards, key.ring_key())
            {
                passed += value.len().max(PASSED_ROW);
                if passed < PASSED_BYTES {
                    return Continue(());
                }
                next = selection.first_key(view, shards, key).map(|key| keys::slot_of(tenant, &key));
                return Break(());
            }
            passed = 0;
            if scanned.push(scan, Ok(entry(key, value.to_vec(), scan.needs_expiry.then_some(expiry)))) {
                return Continue(());
            }
            next = None;
            Break(())
        })?;
    }
    Ok(scanned)
}

/// Returns the first `limit` tenants above `after`.
pub fn tenants(tables: &dyn Tables, after: &str, limit: usize) -> Result<Vec<String>, String> {
    let first = keys::count_slot(&format!("{after}\0"));
    let mut names = Vec::new();
    tables.visit(first.table, first.key..vec![keys::COUNT_PREFIX + 1], &mut |key, _| {
        names.push(String::from_utf8_lossy(&key[1..]).into_owned());
        if names.len() < limit { Continue(()) } else { Break(()) }
    })?;
    names.truncate(limit);
    Ok(names)
}

/// Returns the number of a tenant's rows.
pub fn count(tables: &dyn Tables, tenant: &str) -> Result<u64, String> {
    tables.get(&keys::count_slot(tenant))?.map_or(Ok(0), |bytes| from_payload(&bytes))
}
