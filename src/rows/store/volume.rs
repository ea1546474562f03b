//! The twin of the included store, in memory.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::Arc;
use std::{fmt, iter};

use annulus_core::rows::model::any_store::{Call, Origin};
use annulus_core::rows::model::message::Failure;
use annulus_core::rows::store::writing::{self, Change};
use annulus_core::rows::store::{Batch, Pair, Room, Slot, Tables};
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

#[derive(Default)]
struct Contents {
    values: BTreeMap<Slot, Vec<u8>>,
    used: u64,
    capacity: Option<u64>,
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

    fn write(&self, change: Change) -> Call<'static, ()> {
        let _alone = self.0.writing.lock();
        let outcomes = writing::apply(&*self.0, vec![change]).map_err(Failure::Store);
        future::ready(outcomes.and_then(|outcomes| outcomes.into_iter().collect())).boxed()
    }

    fn lack_of_room(&self) -> Option<String> {
        self.0.room().ok()?.lack_for(Origin::Client)
    }
}

impl Tables for Shared {
    fn get(&self, slot: &Slot) -> Result<Option<Vec<u8>>, String> {
        Ok(self.contents.lock().values.get(slot).cloned())
    }

    fn range(&self, table: usize, keys: Range<Vec<u8>>) -> Box<dyn Iterator<Item = Result<Pair, String>> + '_> {
        let mut from = Bound::Included(Slot { table, key: keys.start });
        let until = Slot { table, key: keys.end };
        Box::new(iter::from_fn(move || {
            let contents = self.contents.lock();
            let (slot, value) = contents.values.range((from.as_ref(), Bound::Excluded(&until))).next()?;
            from = Bound::Excluded(slot.clone());
            Some(Ok(Pair { key: slot.key.clone(), value: value.clone() }))
        }))
    }

    fn commit(&self, batch: Batch) -> Result<(), String> {
        let contents = &mut *self.contents.lock();
        for (slot, value) in batch.values {
            let size = |value: &[u8]| (slot.key.len() + value.len()) as u64;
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
