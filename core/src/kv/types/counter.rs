//! A mergeable counter.

use serde::{Deserialize, Serialize};

use super::digest_map::{DigestMap, MapEntry, digest_of};
use crate::clock::Now;
use crate::kv::value::Mergeable;
use crate::shared_map::Change;

/// A counter that many nodes can increment and decrement concurrently without losing updates.
///
/// The counter keeps one part per [`Writer`], and its value is the sum of the parts. Change it inside a
/// compare-and-swap, with the writer that `Node::writer` returns. Parts are never removed, so a counter grows by about
/// 50 bytes for each process that has ever changed it.
///
/// **Changes are not idempotent.** Repeating an update whose outcome is unknown may count it twice, and so does
/// performing it on two nodes that both consider themselves responsible.
///
/// ```
/// # use annulus_core as annulus;
/// use annulus::clock::Now;
/// use annulus::kv::{Counter, Mergeable, Writer};
///
/// let one = Writer::new("node-1/first-start");
/// let two = Writer::new("node-2/first-start");
/// let mut here = Counter::default();
/// let mut there = Counter::default();
/// here.increment(&one, 5);
/// there.increment(&two, 3);
/// there.decrement(&two, 1);
/// here.join(&there, Now::read());
/// assert_eq!(here.value(), 7);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Counter {
    parts: DigestMap<WriterTotals>,
}

/// The identity under which one process changes a [`Counter`]. `Node::writer` returns one.
///
/// A join keeps the larger totals of each writer. A writer must therefore see all its earlier changes, or its next
/// changes are lost. A restarted process starts with an empty copy of the counter, so it needs a new identity.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Writer(Box<str>);

impl Writer {
    /// Creates a writer. No other process, past or future, may use the same `name`.
    pub fn new(name: impl Into<Box<str>>) -> Self {
        Self(name.into())
    }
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
    /// Returns the counter's value, summed over all writers. Takes time proportional to the number of writers.
    #[must_use]
    pub fn value(&self) -> i128 {
        self.parts.values().map(|part| i128::from(part.added) - i128::from(part.subtracted)).sum()
    }

    /// Adds `amount`.
    pub fn increment(&mut self, writer: &Writer, amount: u64) {
        self.change(writer, |part| part.added = part.added.saturating_add(amount));
    }

    /// Subtracts `amount`.
    pub fn decrement(&mut self, writer: &Writer, amount: u64) {
        self.change(writer, |part| part.subtracted = part.subtracted.saturating_add(amount));
    }

    fn change(&mut self, writer: &Writer, change: impl FnOnce(&mut WriterTotals)) {
        let before = self.parts.get(&*writer.0).copied().unwrap_or_default();
        let mut part = before;
        change(&mut part);
        if part != before {
            self.parts.insert((*writer.0).into(), part);
        }
    }

    /// Returns the totals of the writers for which `newer` is ahead of `self`.
    fn newer_parts(&self, newer: &Self) -> Self {
        let mut ahead = DigestMap::new();
        for Change { key, before, after } in newer.parts.changes_since(&self.parts) {
            let before = before.map(|part| **part).unwrap_or_default();
            let after = after.map(|part| **part);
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
        self.parts.changed_names(&earlier.parts)
    }

    fn part(&self, names: &[&str]) -> Option<Self> {
        Some(Self { parts: self.parts.part(names) })
    }

    fn changed_paths(&self, earlier: &Self) -> Option<Vec<String>> {
        Some(self.parts.changed_names(&earlier.parts))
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
