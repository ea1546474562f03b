//! The twin of the included store, in memory.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use annulus_core::rows::model::any_store::{Call, Origin, Outcome};
use annulus_core::rows::model::message::Failure;
use annulus_core::rows::store::writing::{self, Change};
use annulus_core::rows::store::{Batch, Room, Slot, Tables, Visit, log};
use futures_util::{FutureExt as _, future};
use parking_lot::Mutex;

use super::{DiskStore, Engine, Read};
use crate::rows::Row;

/// A disk in memory for replicated rows. Requires the feature `messages`.
///
/// Its [store](Self::store) merges and refuses rows as the one in a directory does, but needs no threads or files, and
/// so runs in virtual time. Clones share their contents: keep one to restart an instance with its rows. The default is
/// empty, and has no limit.
#[derive(Clone, Default)]
pub struct Volume(Arc<Shared>);

#[derive(Default)]
struct Shared {
    contents: Mutex<Contents>,
    /// Held while a change reads and writes.
    writing: Mutex<()>,
}

#[derive(Clone, Default)]
struct Contents {
    values: BTreeMap<Slot, Vec<u8>>,
    used: u64,
    capacity: Option<u64>,
    entries_read: u64,
    log_end: u64,
}

impl Volume {
    /// Returns the store on this volume.
    #[must_use]
    pub fn store<R: Row>(&self) -> DiskStore<R> {
        DiskStore::new(self.clone())
    }

    /// Limits the size of the keys, the rows and the record. Clients can fill seven eighths of it.
    pub fn set_capacity(&self, bytes: u64) {
        self.0.contents.lock().capacity = Some(bytes);
    }

    /// Returns the size of the keys, the rows and the record.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.0.contents.lock().used
    }

    /// Returns another volume with the present contents.
    #[doc(hidden)]
    #[must_use]
    pub fn snapshot(&self) -> Self {
        let _alone = self.0.writing.lock();
        Self(Arc::new(Shared { contents: self.0.contents.lock().clone().into(), writing: Mutex::default() }))
    }

    /// Returns the number of entries that the store has found or passed, of any kind.
    #[doc(hidden)]
    #[must_use]
    pub fn entries_read(&self) -> u64 {
        self.0.contents.lock().entries_read
    }
}

impl fmt::Debug for Volume {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Volume").field("used_bytes", &self.used_bytes()).finish()
    }
}

impl Engine for Volume {
    fn read(&self, read: Read) {
        read(Ok(&*self.0));
    }

    fn write(&self, changes: Vec<Change>) -> Call<'static, Vec<Outcome>> {
        let _alone = self.0.writing.lock();
        let outcomes = writing::apply(&*self.0, changes).and_then(|outcomes| {
            let end = log::end(&*self.0)?;
            self.0.contents.lock().log_end = end;
            Ok(outcomes)
        });
        future::ready(outcomes.map_err(Failure::Store)).boxed()
    }

    fn log_end(&self) -> u64 {
        self.0.contents.lock().log_end
    }

    fn lack_of_room(&self) -> Option<String> {
        self.0.room().ok()?.lack_for(Origin::Client)
    }
}

impl Tables for Shared {
    fn get(&self, slot: &Slot) -> Result<Option<Vec<u8>>, String> {
        let mut contents = self.contents.lock();
        let value = contents.values.get(slot).cloned();
        contents.entries_read += u64::from(value.is_some());
        Ok(value)
    }

    fn visit(&self, table: usize, keys: Range<Vec<u8>>, visit: Visit<'_>) -> Result<(), String> {
        let Contents { values, entries_read, .. } = &mut *self.contents.lock();
        for (slot, value) in values.range(Slot { table, key: keys.start }..Slot { table, key: keys.end }) {
            *entries_read += 1;
            if visit(&slot.key, value).is_break() {
                break;
            }
        }
        Ok(())
    }

    fn commit(&self, batch: Batch) -> Result<(), String> {
        let contents = &mut *self.contents.lock();
        for (slot, value) in batch.values {
            // The log has a limit of its own, which is far above the capacities that tests use.
            let size = |value: &[u8]| if slot.is_in_log() { 0 } else { (slot.key.len() + value.len()) as u64 };
            contents.used -= contents.values.remove(&slot).map_or(0, |stored| size(&stored));
            if let Some(value) = value {
                contents.used += size(&value);
                contents.values.insert(slot, value);
            }
        }
        Ok(())
    }

    fn room(&self) -> Result<Room, String> {
        let contents = self.contents.lock();
        let capacity = contents.capacity.unwrap_or(u64::MAX);
        Ok(Room { free: capacity.saturating_sub(contents.used), for_engine: 0, for_copies: capacity / 8 })
    }
}
