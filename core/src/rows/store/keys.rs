//! The keys in the tables. This is a stored format.
//!
//! A row's key is its tenant's name with 1 added to each byte, a zero, and its [`RowKey`]. That keeps the order of the
//! names, because UTF-8 has no byte above 0xf4. The first four bits of the `RowKey` choose the table, so a tenant's
//! rows are in order across the tables.

use super::{Slot, TABLES};
use crate::rows::model::row::RowKey;

/// The maximum length of a key in a table.
pub(super) const MAX_KEY: usize = 32 << 10;

/// The first bytes of the other keys, which are above those of all rows.
pub(super) const LOG_PREFIX: u8 = 0xfa;
pub(super) const COUNT_PREFIX: u8 = 0xfb;
const LOG_BOUNDS: u8 = 0xfc;
const NOTES: u8 = 0xfd;
const RECORD: u8 = 0xfe;

/// Returns the place of the record.
#[must_use]
pub fn record_slot() -> Slot {
    Slot { table: 0, key: vec![RECORD] }
}

/// Returns the place of the notes.
#[must_use]
pub fn notes_slot() -> Slot {
    Slot { table: 0, key: vec![NOTES] }
}

pub(super) fn log_bounds_slot() -> Slot {
    Slot { table: 0, key: vec![LOG_BOUNDS] }
}

/// Each mebibyte of the log lies in the next table, so that the tables stay equally large.
pub(super) fn log_slot(number: u64) -> Slot {
    Slot { table: (number >> 20) as usize % TABLES, key: [&[LOG_PREFIX][..], &number.to_be_bytes()].concat() }
}

/// Returns the place of a tenant's number of rows.
pub(super) fn count_slot(tenant: &str) -> Slot {
    Slot { table: 0, key: [COUNT_PREFIX].into_iter().chain(tenant.bytes()).take(MAX_KEY + 1).collect() }
}

pub(super) fn slot_of(tenant: &str, key: &RowKey) -> Slot {
    let first = key.as_bytes().first().copied().unwrap_or(0);
    Slot { table: usize::from(first) * TABLES / 256, key: join(tenant, 0, key.as_bytes()) }
}

/// Returns the lowest key above all rows of a tenant.
pub(super) fn after_tenant(tenant: &str) -> Vec<u8> {
    join(tenant, 1, &[])
}

/// A key beyond [`MAX_KEY`] is cut to one more byte. That keeps its order among the stored keys.
fn join(tenant: &str, separator: u8, rest: &[u8]) -> Vec<u8> {
    let name = tenant.bytes().map(|byte| byte + 1);
    let mut key = Vec::with_capacity(tenant.len() + 1 + rest.len());
    key.extend(name.chain([separator]));
    key.extend_from_slice(rest);
    key.truncate(MAX_KEY + 1);
    key
}

pub(super) fn row_key_of(tenant: &str, key: &[u8]) -> RowKey {
    RowKey::from_bytes(key.get(tenant.len() + 1..).unwrap_or_default())
}
