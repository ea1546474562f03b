//! Tombstone counts per key, as of the last sweep.
//!
//! Peers control the number of keys, so only some are listed by name: rings from their creation, and other keys once
//! they have tombstones. The rest are summed.

use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of keys listed by name.
const MAX_NAMED_KEYS: usize = 64;

/// The name under which the remaining keys are summed.
const OTHERS: &str = "(others)";

/// Tombstone counts for one key or a group of keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TombstoneCount {
    /// Tombstones currently stored.
    pub present: u64,
    /// Tombstones removed after expiring.
    pub removed: u64,
}

/// The counts by key.
#[derive(Debug, Default)]
pub(crate) struct TombstoneCounts(BTreeMap<Arc<str>, TombstoneCount>);

impl TombstoneCounts {
    /// Starts counting a key under its own name, unless `MAX_NAMED_KEYS` is reached. `present` is the key's tombstone
    /// count from the last sweep.
    pub(crate) fn name(&mut self, key: &Arc<str>, present: u64) {
        if self.0.len() >= MAX_NAMED_KEYS || self.0.contains_key(key) {
            return;
        }
        // Until now this key's tombstones were counted under `OTHERS`.
        self.take_from_others(present);
        self.0.insert(key.clone(), TombstoneCount { present, removed: 0 });
    }

    /// Records a sweep's counts for a key. `before` is its count from the previous sweep.
    pub(crate) fn record_sweep(&mut self, key: &Arc<str>, before: u64, present: u64, removed: u64) {
        if before + present + removed == 0 {
            return;
        }
        self.name(key, before);
        if let Some(counts) = self.0.get_mut(key) {
            counts.present = present;
            counts.removed += removed;
        } else {
            let others = self.0.entry(OTHERS.into()).or_default();
            others.present = (others.present + present).saturating_sub(before);
            others.removed += removed;
        }
    }

    /// Removes the counts of a purged key.
    pub(crate) fn purged(&mut self, key: &str, present: u64) {
        if self.0.remove(key).is_none() {
            self.take_from_others(present);
        }
    }

    pub(crate) fn list(&self) -> Vec<(Arc<str>, TombstoneCount)> {
        self.0.iter().map(|(key, counts)| (key.clone(), *counts)).collect()
    }

    fn take_from_others(&mut self, present: u64) {
        if let Some(others) = self.0.get_mut(OTHERS) {
            others.present = others.present.saturating_sub(present);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tombstones_are_counted_per_key_up_to_a_limit_and_then_aggregated() {
        let mut counts = TombstoneCounts::default();
        let keys: Vec<Arc<str>> = (0..MAX_NAMED_KEYS + 2).map(|number| format!("key-{number:03}").into()).collect();
        for key in &keys {
            counts.record_sweep(key, 0, 3, 0);
        }
        let of = |counts: &TombstoneCounts, name: &str| counts.0.get(name).copied();
        assert_eq!(counts.0.len(), MAX_NAMED_KEYS + 1);
        assert_eq!(of(&counts, "key-000"), Some(TombstoneCount { present: 3, removed: 0 }));
        assert_eq!(of(&counts, OTHERS), Some(TombstoneCount { present: 6, removed: 0 }));
        // A new count replaces the previous one.
        counts.record_sweep(&keys[0], 3, 1, 2);
        counts.record_sweep(&keys[MAX_NAMED_KEYS], 3, 0, 3);
        assert_eq!(of(&counts, "key-000"), Some(TombstoneCount { present: 1, removed: 2 }));
        assert_eq!(of(&counts, OTHERS), Some(TombstoneCount { present: 3, removed: 3 }));
        counts.purged(&keys[0], 1);
        counts.purged(&keys[MAX_NAMED_KEYS + 1], 3);
        assert_eq!(of(&counts, "key-000"), None);
        assert_eq!(of(&counts, OTHERS), Some(TombstoneCount { present: 0, removed: 3 }));
    }

    #[test]
    fn key_without_tombstones_has_no_counter() {
        let mut counts = TombstoneCounts::default();
        counts.record_sweep(&"plain".into(), 0, 0, 0);
        assert!(counts.0.is_empty());
        counts.name(&"ring".into(), 0);
        assert_eq!(counts.0.len(), 1);
    }
}
