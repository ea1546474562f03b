//! Turns the changes that wait for the store into batches, so that they share a sync.

use std::mem::take;

use super::{Batch, Room, Slot, Tables, keys};
use crate::payload::to_payload;
use crate::rows::model::any_store::Origin;
use crate::rows::model::encoding::{Entry, MAX_GROWN_ROW};
use crate::rows::model::message::{Failure, describe_row};
use crate::rows::model::row::{Row, RowKey};

/// The size at which a batch is committed, although more changes wait.
const MAX_BATCH: u64 = 4 << 20;

/// Returns the encoding of a new version merged with the stored one. See [`merge_versions`].
pub type Merge = fn(&Entry, Option<&Entry>) -> Result<Vec<u8>, String>;

/// Merges a version with the stored one, unless this program would drop a field of either.
pub fn merge_versions<R: Row>(new: &Entry, stored: Option<&Entry>) -> Result<Vec<u8>, String> {
    let mut merged: R = new.decode_whole()?;
    let Some(stored) = stored else { return Ok(new.bytes.clone()) };
    merged.merge(stored.decode_whole().map_err(|reason| format!("the stored version is in the way, as {reason}"))?);
    to_payload(&merged)
}

/// One call that changes the store.
#[allow(missing_docs)]
pub enum Change {
    Merge { tenant: String, rows: Vec<Entry>, origin: Origin, merge: Merge },
    Remove { tenant: String, keys: Vec<RowKey> },
    SaveRecord(Vec<u8>),
}

/// Makes the changes in their order, and returns the outcome of each once all are on disk.
///
/// # Errors
/// Returns the failure of a commit. Any of the changes may then be stored.
pub fn apply(tables: &dyn Tables, changes: Vec<Change>) -> Result<Vec<Result<(), Failure>>, String> {
    let mut writer = Writer { tables, batch: Batch::default(), room: tables.room()? };
    let outcomes = changes.into_iter().map(|change| writer.make(change)).collect::<Result<_, _>>()?;
    writer.commit()?;
    Ok(outcomes)
}

struct Writer<'a> {
    tables: &'a dyn Tables,
    batch: Batch,
    /// The room that remains after the batch.
    room: Room,
}

impl Writer<'_> {
    /// The outer error is that of a commit. The inner one concerns a single row, and stops no other.
    fn make(&mut self, change: Change) -> Result<Result<(), Failure>, String> {
        let mut outcome = Ok(());
        match change {
            Change::Merge { tenant, rows, origin, merge } => {
                for row in rows {
                    outcome = outcome.and(self.merge(&tenant, row, origin, merge));
                    self.commit_if_large()?;
                }
            }
            Change::Remove { tenant, keys } => {
                for key in keys {
                    outcome = outcome.and(self.replace(keys::slot_of(&tenant, &key), None));
                }
            }
            Change::SaveRecord(record) => outcome = self.replace(keys::record_slot(), Some(record)),
        }
        self.commit_if_large()?;
        Ok(outcome)
    }

    fn merge(&mut self, tenant: &str, row: Entry, origin: Origin, merge: Merge) -> Result<(), Failure> {
        let slot = keys::slot_of(tenant, &row.key);
        if slot.key.len() > keys::MAX_KEY {
            return Err(Failure::bad_row(tenant, &row.key, "its key is too long"));
        }
        let stored = self.get(&slot)?.map(|bytes| Entry { key: row.key.clone(), bytes, expiry: None });
        let is_stored = |bytes: &[u8]| stored.as_ref().is_some_and(|stored| stored.bytes == bytes);
        // A copy is not decoded without need, so that it keeps the fields which this program does not know.
        let merged = match is_stored(&row.bytes) || (stored.is_none() && origin == Origin::Copy) {
            true => row.bytes,
            false => merge(&row, stored.as_ref()).map_err(|reason| Failure::bad_row(tenant, &row.key, &reason))?,
        };
        if is_stored(&merged) {
            return Ok(());
        }
        let stored_size = stored.map(|stored| stored.bytes.len());
        if origin == Origin::Client && merged.len() > MAX_GROWN_ROW.max(stored_size.unwrap_or(0)) {
            let reason = format!("it would grow to {} bytes, more than the limit of {MAX_GROWN_ROW}", merged.len());
            return Err(Failure::TooLarge(describe_row(tenant, &row.key, &reason)));
        }
        if let Some(lack) = self.room.lack_for(origin) {
            return Err(Failure::NoRoom(lack));
        }
        self.set(slot, Some(merged), stored_size);
        Ok(())
    }

    fn replace(&mut self, slot: Slot, value: Option<Vec<u8>>) -> Result<(), Failure> {
        let stored = self.get(&slot)?;
        if stored != value {
            self.set(slot, value, stored.map(|stored| stored.len()));
        }
        Ok(())
    }

    fn get(&self, slot: &Slot) -> Result<Option<Vec<u8>>, Failure> {
        match self.batch.values.get(slot) {
            Some(value) => Ok(value.clone()),
            None => self.tables.get(slot).map_err(Failure::store),
        }
    }

    fn set(&mut self, slot: Slot, value: Option<Vec<u8>>, stored_size: Option<usize>) {
        let size = (slot.key.len() + value.as_ref().map_or(0, Vec::len)) as u64;
        self.room.free = self.room.free.saturating_sub(size);
        self.batch.bytes += size;
        self.batch.obsolete_bytes[slot.table] += stored_size.map_or(0, |stored| slot.key.len() + stored) as u64;
        self.batch.values.insert(slot, value);
    }

    fn commit_if_large(&mut self) -> Result<(), String> {
        if self.batch.bytes >= MAX_BATCH { self.commit() } else { Ok(()) }
    }

    fn commit(&mut self) -> Result<(), String> {
        if self.batch.values.is_empty() { Ok(()) } else { self.tables.commit(take(&mut self.batch)) }
    }
}
