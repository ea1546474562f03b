//! The data that the store holds beyond the values that readers see: sizes, deleted keys and old tombstones.

use super::Contents;
use super::slot::Slot;
use crate::kv::value::Value;

impl Contents {
    /// Returns the number of keys that count towards `max_keys`. Old deletes do not, because they give way to new keys.
    #[must_use]
    pub fn occupied_keys(&self) -> usize {
        let state = self.lock();
        state.entries.len().saturating_sub(state.ledger.deletes.len())
    }

    /// Returns the number of bytes that count towards `max_bytes`.
    #[must_use]
    pub fn occupied_bytes(&self) -> usize {
        self.lock().bytes
    }

    /// Returns a key's part of [`Contents::occupied_bytes`], or `None` if it is not among the occupied keys.
    #[must_use]
    pub fn occupied_by(&self, key: &str) -> Option<usize> {
        self.lock().entries.get(key).filter(|slot| !slot.is_old_delete()).map(Slot::size_bound)
    }

    /// Corrects the sizes of the changed values other than `key`. Until then, every change counts as growth, even one
    /// that removes or replaces entries.
    pub(crate) fn measure_except(&self, key: &str) {
        let mut state = self.lock();
        let mut changed = std::mem::take(&mut state.unmeasured);
        state.unmeasured.extend(changed.take(key));
        drop(state);

        for slot in changed.iter().filter_map(|name| self.slot(name)) {
            self.with_encoding(slot);
        }
    }

    /// Returns a key's value with all tombstones of the removal window.
    #[must_use]
    pub fn with_old_tombstones(&self, key: &str) -> Option<Value> {
        self.lookup(key).filter(|stored| !stored.liveness.deleted).map(|stored| stored.whole().clone())
    }
}
