//! The keys in the tables. This is a stored format.
//!
//! A row's key is its tenant's name with 1 added to each byte, a zero, and its [`RowKey`]. That keeps the order of the
//! names, because UTF-8 has no byte above 0xf4. The first four bits of the `RowKey` choose the table, so a tenant's
//! rows are in order across the tables.

use super::{Slot, TABLES};
use crate::rows::model::row::RowKey;

/// The maximum length of a key in a table.
pub(super) const MAX_KEY: usize = 32 << 10;

/// The key of the record, in the first table. It is above the keys of all rows.
pub(super) const RECORD: [u8; 1] = [0xfe];

/// Returns the place of the record.
#[must_use]
pub fn record_slot() -> Slot {
    Slot { table: 0, key: RECORD.to_vec() }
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
    name.chain([separator]).chain(rest.iter().copied()).take(MAX_KEY + 1).collect()
}

pub(super) fn tenant_of(key: &[u8]) -> Result<String, String> {
    let name = key.iter().map_while(|byte| byte.checked_sub(1)).collect();
    String::from_utf8(name).map_err(|_| "a tenant's name is damaged".to_owned())
}

pub(super) fn row_key_of(tenant: &str, key: &[u8]) -> RowKey {
    RowKey::from_bytes(key.get(tenant.len() + 1..).unwrap_or_default())
}
