//! The tables in the database. This is a stored format.

use std::io;
use std::ops::Bound;

use annulus_core::cold::ColdSort as _;
use annulus_core::kv::gossip::durability::{Batch, Record, Replaced, Selection};
use annulus_core::kv::pair::KeyValuePair;
use bytes::Bytes;
use prost::Message as _;
use redb::{
    Database, Error, ReadableDatabase as _, ReadableTable as _, TableDefinition, TableError, TableHandle as _,
    WriteTransaction,
};

type Table = TableDefinition<'static, &'static [u8], &'static [u8]>;

/// The pairs as they are gossiped, by [`row_key`]. Keys of a type that is not registered are left alone.
const PAIRS: Table = TableDefinition::new("pairs");

/// Like [`PAIRS`], for the pairs with keyless tombstones. Stored data before format 7 lacks this table.
const KEYLESS: Table = TableDefinition::new("keyless");

/// A [`Record`] for each encoded scope.
const RECORDS: Table = TableDefinition::new("records");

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

/// Some selected pairs of one table, in key order.
#[derive(Default)]
struct Page {
    pairs: Vec<(String, Bytes)>,
    /// Whether the table may have more.
    is_partial: bool,
}

impl Page {
    /// Returns the key up to which the page has all pairs, or `None` if it has the rest of the table.
    fn end(&self) -> Option<&String> {
        self.pairs.last().filter(|_| self.is_partial).map(|(key, _)| key)
    }
}

/// Returns the next selected pairs after the key `after`. A key's keyless tombstones follow its own pair.
pub(super) fn page(database: &Database, keys: &Selection, after: &str) -> Result<Vec<(String, Bytes)>, Error> {
    let known = page_of(database, PAIRS, keys, after)?;
    let keyless = page_of(database, KEYLESS, keys, after)?;
    let end = known.end().into_iter().chain(keyless.end()).min().cloned();

    let mut pairs = known.pairs;
    pairs.extend(keyless.pairs);
    pairs.retain(|(key, _)| end.as_ref().is_none_or(|end| key <= end));
    pairs.cold_sort_by(|(one, _), (other, _)| one.cmp(other));
    Ok(pairs)
}

fn page_of(database: &Database, table: Table, keys: &Selection, after: &str) -> Result<Page, Error> {
    let prefix = row_key(&keys.scope.codec, &keys.scope.name);
    let last = row_key(&keys.scope.codec, after);
    let start = if after.is_empty() { Bound::Included(&*prefix) } else { Bound::Excluded(&*last) };
    let rows = match database.begin_read()?.open_table(table) {
        Err(TableError::TableDoesNotExist(_)) if table.name() == KEYLESS.name() => return Ok(Page::default()),
        rows => rows?,
    };

    let mut page = Page::default();
    let mut bytes = 0;
    for row in rows.range((start, Bound::Unbounded))? {
        let (name, pair) = row?;
        page.is_partial = page.pairs.len() >= PAGE_KEYS || bytes >= PAGE_BYTES;
        if !name.value().starts_with(&prefix) || page.is_partial {
            break;
        }
        let key = std::str::from_utf8(&name.value()[keys.scope.codec.len() + 1..]).map_err(corrupted)?;
        if keys.contains(key) {
            bytes += pair.value().len();
            page.pairs.push((key.to_owned(), Bytes::copy_from_slice(pair.value())));
        }
    }
    Ok(page)
}

/// Calls `visit` with the row key and the pair of every selected key in a table.
fn for_each(
    database: &Database,
    table: Table,
    keys: &Selection,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), redb::StorageError>,
) -> Result<(), Error> {
    let mut after = String::new();
    loop {
        let pairs = page_of(database, table, keys, &after)?.pairs;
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
    let mut keyless = transaction.open_table(KEYLESS)?;
    for replaced in &batch.replaced {
        for_each(database, PAIRS, &replaced.keys, |key, _| pairs.remove(key).map(drop))?;
        for_each(database, KEYLESS, &replaced.keys, |key, _| keyless.remove(key).map(drop))?;
    }
    for row in &batch.rows {
        let key = row_key(row.codec(), &row.key);
        match row.encode().map_err(|error| io::Error::other(format!("key {} does not encode: {error}", row.key)))? {
            Some(pair) => pairs.insert(&*key, &*pair)?,
            None => pairs.remove(&*key)?,
        };
        match &row.keyless {
            Some(pair) => keyless.insert(&*key, &**pair)?,
            None => keyless.remove(&*key)?,
        };
    }
    drop((pairs, keyless));
    commit(transaction, &batch.records)
}

/// Copies keys and their record to another database.
pub(super) fn copy(from: &Database, to: &Database, replaced: &Replaced) -> Result<(), Error> {
    let transaction = to.begin_write()?;
    for table in [PAIRS, KEYLESS] {
        let mut rows = transaction.open_table(table)?;
        for_each(from, table, &replaced.keys, |key, pair| rows.insert(key, pair).map(drop))?;
    }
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
