//! A cache of the small values that were written last. The engine keeps those in skip lists, which are slow to search.
//!
//! Only the writing thread fills it, after each commit. A reader could put back a value that has just been replaced.

use annulus_core::rows::store::Slot;
use quick_cache::Weighter;
use quick_cache::sync::Cache;

const CAPACITY: u64 = 32 << 20;

/// The size of the largest value. With larger ones, the skip lists are short.
const MAX_VALUE: usize = 1 << 10;

/// The memory that an entry needs beyond its bytes.
const ENTRY_OVERHEAD: u64 = 128;

pub(super) struct Written(Cache<Slot, Vec<u8>, Size>);

#[derive(Clone)]
struct Size;

impl Weighter<Slot, Vec<u8>> for Size {
    fn weight(&self, slot: &Slot, value: &Vec<u8>) -> u64 {
        (slot.key.capacity() + value.capacity()) as u64 + ENTRY_OVERHEAD
    }
}

impl Written {
    pub(super) fn new() -> Self {
        Self(Cache::with_weighter((CAPACITY / (2 * ENTRY_OVERHEAD)) as usize, CAPACITY, Size))
    }

    pub(super) fn get(&self, slot: &Slot) -> Option<Vec<u8>> {
        self.0.get(slot)
    }

    /// Follows a commit. `None` is a removal.
    pub(super) fn set(&self, slot: Slot, value: Option<Vec<u8>>) {
        match value.filter(|value| value.len() <= MAX_VALUE && !slot.is_in_log()) {
            Some(mut value) => {
                value.shrink_to_fit();
                self.0.insert(slot, value);
            }
            None => drop(self.0.remove(&slot)),
        }
    }
}
