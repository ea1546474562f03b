//! A mergeable counter.

use serde::{Deserialize, Serialize};

use super::digest_map::{DigestMap, MapEntry, digest_of};
use crate::clock::Now;
use crate::kv::value::Mergeable;
use crate::shared_map::Change;

/// A counter that many nodes can increment and decrement concurrently without losing updates.
///
/// The counter keeps one part per writer, and its value is the sum of the parts. A join keeps the more advanced copy of
/// each part, so a part must have only one writer at a time. Pass the node's id to [`Counter::add`] and call it inside
/// a compare-and-swap. Parts are never removed, so writer names that change with every restart accumulate.
///
/// ```
/// # use annulus_core as annulus;
/// use annulus::clock::Now;
/// use annulus::kv::{Counter, Mergeable};
///
/// let (mut here, mut there) = (Counter::default(), Counter::default());
/// here.add("node-1", 5);
/// there.add("node-2", 3);
/// there.subtract("node-2", 1);
/// here.join(&there, Now::read());
/// assert_eq!(here.value(), 7);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Counter {
    parts: DigestMap<WriterTotals>,
}

/// One writer's totals. Both only grow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct WriterTotals {
    added: u64,
    subtracted: u64,
}

impl WriterTotals {
    /// Returns the field-wise maximum.
    fn max(self, other: Self) -> Self {
        Self { added: self.added.max(other.added), subtracted: self.subtracted.max(other.subtracted) }
    }
}

impl MapEntry for WriterTotals {
    fn digest(&self, key: &str) -> u128 {
        digest_of([key.as_bytes(), &self.added.to_le_bytes(), &self.subtracted.to_le_bytes()])
    }

    fn same_digest(&self, other: &Self) -> bool {
        self == other
    }

    fn is_tombstone(&self) -> bool {
        false
    }
}

impl Counter {
    /// Returns the sum of all parts. Takes time proportional to the number of writers.
    #[must_use]
    pub fn value(&self) -> i128 {
        self.parts.values().map(|part| i128::from(part.added) - i128::from(part.subtracted)).sum()
    }

    /// Adds `amount` on behalf of the writer `who`.
    pub fn add(&mut self, who: &str, amount: u64) {
        self.change(who, |part| part.added = part.added.saturating_add(amount));
    }

    /// Subtracts `amount` on behalf of the writer `who`.
    pub fn subtract(&mut self, who: &str, amount: u64) {
        self.change(who, |part| part.subtracted = part.subtracted.saturating_add(amount));
    }

    fn change(&mut self, who: &str, change: impl FnOnce(&mut WriterTotals)) {
        let before = self.parts.get(who).copied().unwrap_or_default();
        let mut part = before;
        change(&mut part);
        if part != before {
            self.parts.insert(who.into(), part);
        }
    }

    /// Returns the parts in which `newer` is ahead of `self`.
    fn newer_parts(&self, newer: &Self) -> Self {
        let mut ahead = DigestMap::new();
        for Change { key, before, after } in newer.parts.changes_since(&self.parts) {
            let (before, after) = (before.map(|part| **part).unwrap_or_default(), after.map(|part| **part));
            if let Some(both) = after.map(|after| before.max(after)).filter(|both| *both != before) {
                ahead.insert(key.clone(), both);
            }
        }
        Self { parts: ahead }
    }
}

impl Mergeable for Counter {
    fn join(&mut self, other: &Self, _: Now) -> Option<Self> {
        let change = self.newer_parts(other);
        for (who, part) in change.parts.iter_shared() {
            self.parts.insert(who.clone(), part.clone());
        }
        (!change.parts.is_empty()).then_some(change)
    }

    fn delta(&self, base: Option<&Self>, _: Now) -> Option<Self> {
        let delta = base.unwrap_or(&Self::default()).newer_parts(self);
        (!delta.parts.is_empty()).then_some(delta)
    }

    fn content(&self) -> Vec<String> {
        self.parts.keys().map(ToString::to_string).collect()
    }

    fn changed_since(&self, earlier: &Self) -> Vec<String> {
        self.parts.changes_since(&earlier.parts).map(|change| change.key.to_string()).collect()
    }

    fn remove_tombstones(&mut self, _: Option<i64>) -> usize {
        0
    }

    fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }
}

#[cfg(test)]
proptest::proptest! {
    #[test]
    fn digests_are_equal_exactly_when_all_fields_are(parts in [("[ab]", 0..2_u64, 0..2_u64), ("[ab]", 0..2, 0..2)]) {
        let [one, other] = parts.clone().map(|(who, added, subtracted)| WriterTotals { added, subtracted }.digest(&who));
        assert_eq!(one == other, parts[0] == parts[1]);
    }
}
