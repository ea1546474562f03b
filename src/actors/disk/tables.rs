//! The tables in the database. This is a stored format.

use std::io;
use std::ops::Bound;

use annulus_core::kv::gossip::durability::{Batch, Record, Replaced, Selection};
use annulus_core::kv::pair::KeyValuePair;
use bytes::Bytes;
use prost::Message as _;
use redb::{Database, Error, ReadableDatabase as _, ReadableTable as _, TableDefinition, WriteTransaction};

/// The pairs as they are gossiped, by [`row_key`]. Keys of a type that is not registered are left alone.
const PAIRS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("pairs");

/// A [`Record`] for each encoded scope.
const RECORDS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("records");

/// Maximum number of pairs in one read. The node merges them without yielding.
const PAGE_KEYS: usize = 1024;

/// The size at which a read ends, in bytes.
const PAGE_BYTES: usize = 1 << 20;

/// Returns the codec id, a byte that no text contains, and the key.
fn row_key(codec: &str, key: &str) -> Vec<u8> {
    [codec.as_bytes(), &[0xff], key.as_bytes()].concat()
}

fn corrupted(error: impl ToString) -> Error {
    Error::Corrupted(error.to_string())
}

pub(super) fn records(database: &Database) -> Result<Vec<Record>, Error> {
    let table = database.begin_read()?.open_table(RECORDS)?;
    table.iter()?.map(|row| Record::decode(row?.1.value()).map_err(corrupted)).collect()
}

/// Returns the next selected pairs after the key `after`.
pub(super) fn page(database: &Database, keys: &Selection, after: &str) -> Result<Vec<(String, Bytes)>, Error> {
    let prefix = row_key(&keys.scope.codec, &keys.scope.name);
    let last = row_key(&keys.scope.codec, after);
    let start = if after.is_empty() { Bound::Included(&*prefix) } else { Bound::Excluded(&*last) };

    let mut pairs = Vec::new();
    let mut bytes = 0;
    for row in database.begin_read()?.open_table(PAIRS)?.range((start, Bound::Unbounded))? {
        let (name, pair) = row?;
        if !name.value().starts_with(&prefix) || pairs.len() >= PAGE_KEYS || bytes >= PAGE_BYTES {
            break;
        }
        let key = std::str::from_utf8(&name.value()[keys.scope.codec.len() + 1..]).map_err(corrupted)?;
        if keys.contains(key) {
            bytes += pair.value().len();
            pairs.push((key.to_owned(), Bytes::copy_from_slice(pair.value())));
        }
    }
    Ok(pairs)
}

/// Calls `visit` with the row key and the pair of every selected key.
fn for_each(
    database: &Database,
    keys: &Selection,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), redb::StorageError>,
) -> Result<(), Error> {
    let mut after = String::new();
    loop {
        let pairs = page(database, keys, &after)?;
        if pairs.is_empty() {
            return Ok(());
        }
        for (key, pair) in pairs {
            visit(&row_key(&keys.scope.codec, &key), &pair)?;
            after = key;
        }
    }
}

pub(super) fn write(database: &Database, batch: &Batch) -> Result<(), Error> {
    let transaction = database.begin_write()?;
    let mut pairs = transaction.open_table(PAIRS)?;
    for replaced in &batch.replaced {
        for_each(database, &replaced.keys, |key, _| pairs.remove(key).map(drop))?;
    }
    for row in &batch.rows {
        let key = row_key(row.codec(), &row.key);
        match row.encode().map_err(|error| io::Error::other(format!("key {} does not encode: {error}", row.key)))? {
            Some(pair) => pairs.insert(&*key, &*pair)?,
            None => pairs.remove(&*key)?,
        };
    }
    drop(pairs);
    commit(transaction, &batch.records)
}

/// Copies keys and their record to another database.
pub(super) fn copy(from: &Database, to: &Database, replaced: &Replaced) -> Result<(), Error> {
    let transaction = to.begin_write()?;
    let mut pairs = transaction.open_table(PAIRS)?;
    for_each(from, &replaced.keys, |key, pair| pairs.insert(key, pair).map(drop))?;
    drop(pairs);
    commit(transaction, std::slice::from_ref(&replaced.record))
}

fn commit(transaction: WriteTransaction, records: &[Record]) -> Result<(), Error> {
    let mut table = transaction.open_table(RECORDS)?;
    for record in records {
        table.insert(&*record.scope.encode_to_vec(), &*record.encode_to_vec())?;
    }
    drop(table);
    Ok(transaction.commit()?)
}

/// Calls `visit` with every pair that is not deleted.
pub(super) fn live_pairs(
    database: &Database,
    visit: &mut dyn FnMut(KeyValuePair) -> io::Result<()>,
) -> Result<(), Error> {
    for row in database.begin_read()?.open_table(PAIRS)?.iter()? {
        let pair = KeyValuePair::from_bytes(Bytes::copy_from_slice(row?.1.value())).map_err(corrupted)?;
        if !pair.deleted {
            visit(pair)?;
        }
    }
    Ok(())
}
