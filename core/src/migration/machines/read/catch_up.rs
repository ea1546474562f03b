//! Moves a watch of application values to the new primary.
//!
//! The new primary may lack writes that are still being mirrored. Its values are therefore withheld for a moment if
//! they are behind the last delivery. They are never merged with it, because that could bring removed entries back.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::clock::Now;
use crate::kv::{Entry, KeyChange, Value};
use crate::migration::model::values::{Difference, is_membership, union};

/// Briefly withholds the new primary's values from a watch if they are behind its last delivery.
#[derive(Debug, Default)]
pub struct CatchUp {
    /// The last delivered value of each key that exists.
    shown: BTreeMap<Arc<str>, Value>,
    /// The keys that have not been delivered since the flip, with the latest withheld update.
    awaited: BTreeMap<Arc<str>, Option<KeyChange>>,
}

impl CatchUp {
    /// Records that the watch has moved to the other store.
    pub fn flipped(&mut self) {
        self.awaited = self.shown.keys().map(|key| (key.clone(), None)).collect();
    }

    /// Returns the update to deliver for one from the store, or `None` if it is withheld.
    pub fn filter(&mut self, mut change: KeyChange, now: Now) -> Option<KeyChange> {
        let shown = self.shown.get(&change.key);
        let value = change.entry.as_ref().map(|entry| &entry.value);
        if !change.fresh {
            // A store that became primary during its outage has no last value.
            change.entry = change.entry.or_else(|| Some(Entry { value: shown?.clone(), version: 0 }));
            return Some(change);
        }
        if let Some(withheld) = self.awaited.get_mut(&change.key)
            && !Difference::between(union(value, shown, now).as_ref(), value, now).is_empty()
        {
            *withheld = Some(change);
            return None;
        }
        Some(self.release(change))
    }

    /// Returns a key that has not been delivered since the flip, and its withheld update. If there is no update, the
    /// caller must read the key, because the watch of a prefix does not report absent keys.
    #[must_use]
    pub fn next_awaited(&self) -> Option<(Arc<str>, Option<KeyChange>)> {
        self.awaited.first_key_value().map(|(key, withheld)| (key.clone(), withheld.clone()))
    }

    /// Stops waiting for a key that cannot be read.
    pub fn skip(&mut self, key: &str) {
        self.awaited.remove(key);
    }

    /// Returns the number of keys whose delivered value is tracked.
    #[must_use]
    pub fn remembered(&self) -> usize {
        self.shown.len()
    }

    /// Records that an update is delivered, and returns it.
    pub fn release(&mut self, change: KeyChange) -> KeyChange {
        self.awaited.remove(&change.key);
        match change.entry.as_ref().filter(|entry| !is_membership(&entry.value)) {
            Some(entry) => self.shown.insert(change.key.clone(), entry.value.clone()),
            None => self.shown.remove(&change.key),
        };
        change
    }
}
