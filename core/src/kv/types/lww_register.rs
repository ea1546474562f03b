//! A mergeable last-writer-wins register.

use serde::{Deserialize, Serialize};

use super::lww_map::{LwwMap, LwwValue};
use crate::clock::Now;
use crate::kv::value::Mergeable;

/// The name of the single entry.
const ENTRY_NAME: &str = "value";

/// A single value for which the latest write wins. Behaves like one entry of a [`LwwMap`].
///
/// ```
/// # use annulus_core as annulus;
/// use annulus::clock::Now;
/// use annulus::kv::LwwRegister;
///
/// let now = Now::read();
/// let mut motto = LwwRegister::new();
/// motto.set(now, "slow is smooth".to_owned());
/// assert_eq!(motto.get().map(String::as_str), Some("slow is smooth"));
/// motto.clear(now);
/// assert_eq!(motto.get(), None);
/// ```
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(transparent, bound(serialize = "V: Serialize", deserialize = "V: Deserialize<'de>"))]
pub struct LwwRegister<V> {
    entry: LwwMap<V>,
}

impl<V> LwwRegister<V> {
    /// Creates an empty register.
    #[must_use]
    pub const fn new() -> Self {
        Self { entry: LwwMap::new() }
    }

    /// Returns the value, if one is set.
    #[must_use]
    pub fn get(&self) -> Option<&V> {
        self.entry.get(ENTRY_NAME)
    }
}

impl<V: LwwValue> LwwRegister<V> {
    /// Writes a value.
    pub fn set(&mut self, now: Now, value: V) {
        self.entry.insert(now, ENTRY_NAME, value);
    }

    /// Removes the value and returns it.
    pub fn clear(&mut self, now: Now) -> Option<V> {
        self.entry.remove(now, ENTRY_NAME)
    }
}

impl<V> Default for LwwRegister<V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<V: std::fmt::Debug> std::fmt::Debug for LwwRegister<V> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.entry.fmt(f)
    }
}

impl<V: LwwValue> Mergeable for LwwRegister<V> {
    fn join(&mut self, other: &Self, now: Now) -> Option<Self> {
        self.entry.join(&other.entry, now).map(|entry| Self { entry })
    }

    fn delta(&self, base: Option<&Self>, now: Now) -> Option<Self> {
        self.entry.delta(base.map(|base| &base.entry), now).map(|entry| Self { entry })
    }

    fn content(&self) -> Vec<String> {
        self.entry.content()
    }

    fn part(&self, names: &[&str]) -> Option<Self> {
        self.entry.part(names).map(|entry| Self { entry })
    }

    fn changed_paths(&self, earlier: &Self) -> Option<Vec<String>> {
        self.entry.changed_paths(&earlier.entry)
    }

    fn remove_tombstones(&mut self, before_unix_secs: Option<i64>) -> usize {
        self.entry.remove_tombstones(before_unix_secs)
    }

    fn is_empty(&self) -> bool {
        Mergeable::is_empty(&self.entry)
    }

    fn retain_stamps(&mut self, keep: &mut dyn FnMut(i64) -> bool) -> bool {
        self.entry.retain_stamps(keep)
    }

    fn stamped_after(&self, other: &Self) -> Option<Self> {
        self.entry.stamped_after(&other.entry).map(|entry| Self { entry })
    }
}
