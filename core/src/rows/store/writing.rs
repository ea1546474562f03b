//! Turns the changes that wait for the store into batches, so that they share a sync.

use std::collections::BTreeMap;
use std::mem::take;

use super::log::Entries;
use super::{Batch, Room, Slot, Tables, keys, reading};
use crate::payload::to_payload;
use crate::rows::model::any_store::{Origin, Outcome};
use crate::rows::model::encoding::{Entry, MAX_GROWN_ROW};
use crate::rows::model::message::{Failure, TenantRows, Version, describe_row};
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
    Merge { part: TenantRows, origin: Origin, merge: Merge },
    Remove { tenant: String, keys: Vec<RowKey> },
    Save { slot: Slot, bytes: Vec<u8> },
}

/// Makes the changes in their order, and returns the outcome of each once all are on disk.
///
/// # Errors
/// Returns the failure of a commit. Any of the changes may then be stored.
pub fn apply(tables: &dyn Tables, changes: Vec<Change>) -> Result<Vec<Outcome>, String> {
    let room = tables.room()?;
    let mut writer = Writer { tables, batch: Batch::default(), log: Entries::default(), added: BTreeMap::new(), room };
    let outcomes = changes.into_iter().map(|change| writer.make(change)).collect::<Result<_, _>>()?;
    writer.commit()?;
    Ok(outcomes)
}

struct Writer<'a> {
    tables: &'a dyn Tables,
    batch: Batch,
    log: Entries,
    /// The change in each tenant's number of rows.
    added: BTreeMap<String, i64>,
    /// The room that there is before the batch.
    room: Room,
}

impl Writer<'_> {
    /// The outer error is that of a commit. The inner one concerns a single row, and stops no other.
    fn make(&mut self, change: Change) -> Result<Outcome, String> {
        let mut outcome = Ok(());
        match change {
            Change::Merge { part: TenantRows { tenant, rows }, origin, merge } => {
                for row in rows {
                    // A put that changes nothing is logged too, because another replica may have missed it.
                    let logged = (origin == Origin::Client)
                        .then(|| Version { key: row.key.clone(), digest: row.fingerprint(&tenant) });
                    let merged = self.merge(&tenant, row, origin, merge);
                    if let Some(version) = logged.filter(|_| merged.is_ok()) {
                        self.log.push(&tenant, version);
                    }
                    outcome = outcome.and(merged);
                    self.commit_if_large()?;
                }
            }
            Change::Remove { tenant, keys } => {
                for key in keys {
                    let removed = self.replace(keys::slot_of(&tenant, &key), None);
                    outcome = outcome.and(removed.map(|has_changed| self.add_rows(&tenant, -i64::from(has_changed))));
                }
            }
            Change::Save { slot, bytes } => outcome = self.replace(slot, Some(bytes)).map(drop),
        }
        self.commit_if_large()?;
        Ok(outcome)
    }

    fn merge(&mut self, tenant: &str, row: Entry, origin: Origin, merge: Merge) -> Outcome {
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
        if let Some(lack) = self.room_after_batch().lack_for(origin) {
            return Err(Failure::NoRoom(lack));
        }
        self.add_rows(tenant, stored_size.is_none().into());
        self.batch.set(slot, Some(merged), stored_size);
        Ok(())
    }

    /// Returns whether the value changes.
    fn replace(&mut self, slot: Slot, value: Option<Vec<u8>>) -> Result<bool, Failure> {
        let stored = self.get(&slot)?;
        let has_changed = stored != value;
        if has_changed {
            self.batch.set(slot, value, stored.map(|stored| stored.len()));
        }
        Ok(has_changed)
    }

    fn add_rows(&mut self, tenant: &str, rows: i64) {
        if rows != 0 {
            *self.added.entry(tenant.to_owned()).or_default() += rows;
        }
    }

    const fn room_after_batch(&self) -> Room {
        Room { free: self.room.free.saturating_sub(self.batch.bytes), ..self.room }
    }

    fn get(&self, slot: &Slot) -> Result<Option<Vec<u8>>, Failure> {
        match self.batch.values.get(slot) {
            Some(value) => Ok(value.clone()),
            None => self.tables.get(slot).map_err(Failure::store),
        }
    }

    fn commit_if_large(&mut self) -> Result<(), String> {
        if self.batch.bytes >= MAX_BATCH { self.commit() } else { Ok(()) }
    }

    fn commit(&mut self) -> Result<(), String> {
        for (tenant, added) in take(&mut self.added) {
            let count = reading::count(self.tables, &tenant)?.saturating_add_signed(added);
            let value = (count > 0).then(|| to_payload(&count)).transpose()?;
            self.batch.set(keys::count_slot(&tenant), value, None);
        }
        take(&mut self.log).append(self.tables, &mut self.batch)?;
        self.room = self.room_after_batch();
        if self.batch.values.is_empty() { Ok(()) } else { self.tables.commit(take(&mut self.batch)) }
    }
}
