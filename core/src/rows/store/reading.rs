//! Reads rows, tenants and the record.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Pair, TABLES, Tables, keys};
use crate::payload::from_payload;
use crate::rows::model::any_store::{Scan, Scanned};
use crate::rows::model::encoding::{Entry, expiry};
use crate::rows::model::row::Row;

/// Returns the expiry of an encoded row. See [`expiry_of`].
pub type Expiry = fn(&Entry) -> Option<Duration>;

/// Returns a row's expiry, unless this program cannot read the whole row. An unknown field may say to keep it.
#[must_use]
pub fn expiry_of<R: Row>(row: &Entry) -> Option<Duration> {
    expiry(&from_payload::<R>(&row.bytes).ok()?).filter(|_| row.decode_whole::<R>().is_ok())
}

/// Returns the rows of a scan, and reads no others.
pub fn scan(tables: &dyn Tables, scan: &Scan, expiry: Expiry) -> Result<Scanned, String> {
    let first = keys::slot_of(&scan.tenant, &scan.from);
    let until = scan.until.as_ref().map(|until| keys::slot_of(&scan.tenant, until));
    let last_table = until.as_ref().map_or(TABLES - 1, |until| until.table);
    let range = first.key..until.map_or_else(|| keys::after_tenant(&scan.tenant), |until| until.key);
    let mut scanned = Scanned::default();
    if range.is_empty() {
        return Ok(scanned);
    }
    for pair in (first.table..=last_table).flat_map(|table| tables.range(table, range.clone())) {
        let Pair { key, value } = pair?;
        let mut row = Entry { key: keys::row_key_of(&scan.tenant, &key), bytes: value, expiry: None };
        if scan.needs_expiry {
            row.expiry = expiry(&row);
        }
        if !scanned.push(scan, Ok(row)) {
            break;
        }
    }
    Ok(scanned)
}

/// Returns the first `limit` tenants above `after`.
pub fn tenants(tables: &dyn Tables, after: &str, limit: usize) -> Result<Vec<String>, String> {
    let mut names = BTreeSet::new();
    for table in 0..TABLES {
        let mut from = keys::after_tenant(after);
        while let Some(pair) = tables.range(table, from..keys::RECORD.to_vec()).next() {
            let name = keys::tenant_of(&pair?.key)?;
            if names.len() >= limit && names.last().is_none_or(|last| name >= *last) {
                break;
            }
            from = keys::after_tenant(&name);
            names.insert(name);
            if names.len() > limit {
                names.pop_last();
            }
        }
    }
    Ok(names.into_iter().collect())
}

/// Returns the saved record.
pub fn record(tables: &dyn Tables) -> Result<Option<Vec<u8>>, String> {
    tables.get(&keys::record_slot())
}
