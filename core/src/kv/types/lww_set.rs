//! A mergeable set of names.

use serde::{Deserialize, Serialize};

use super::lww_map::LwwMap;
use crate::clock::Now;
use crate::kv::value::Mergeable;

/// A set of names that many nodes can modify concurrently. The latest operation on a name wins, and a removal wins a
/// tie within the same microsecond. Behaves like a [`LwwMap`] without values.
///
/// ```
/// # use annulus_core as annulus;
/// use annulus::clock::Now;
/// use annulus::kv::LwwSet;
///
/// let now = Now::read();
/// let mut blocked = LwwSet::new();
/// blocked.insert(now, "tenant-7");
/// assert!(blocked.contains("tenant-7"));
/// assert!(blocked.remove(now, "tenant-7"));
/// assert!(blocked.is_empty());
/// ```
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct LwwSet {
    members: LwwMap<()>,
}

impl LwwSet {
    /// Creates an empty set.
    #[must_use]
    pub const fn new() -> Self {
        Self { members: LwwMap::new() }
    }

    /// Adds a name.
    pub fn insert(&mut self, now: Now, name: impl AsRef<str>) {
        self.members.insert(now, name, ());
    }

    /// Removes a name. Returns `true` if it was in the set.
    pub fn remove(&mut self, now: Now, name: &str) -> bool {
        self.members.remove(now, name).is_some()
    }

    /// Returns `true` if the set contains the name.
    #[must_use]
    pub fn contains(&self, name: &str) -> bool {
        self.members.get(name).is_some()
    }

    /// Iterates over the names in order.
    pub fn iter(&self) -> impl Iterator<Item = &str> {
        self.members.iter().map(|(name, ())| name)
    }

    /// Returns the number of names. Takes linear time.
    #[must_use]
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// Returns `true` if the set has no names. Unlike [`Mergeable::is_empty`], this ignores tombstones.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }
}

impl std::fmt::Debug for LwwSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.members.fmt(f)
    }
}

impl Mergeable for LwwSet {
    fn join(&mut self, other: &Self, now: Now) -> Option<Self> {
        self.members.join(&other.members, now).map(|members| Self { members })
    }

    fn delta(&self, base: Option<&Self>, now: Now) -> Option<Self> {
        self.members.delta(base.map(|base| &base.members), now).map(|members| Self { members })
    }

    fn content(&self) -> Vec<String> {
        self.members.content()
    }

    fn changed_since(&self, earlier: &Self) -> Vec<String> {
        self.members.changed_since(&earlier.members)
    }

    fn part(&self, names: &[&str]) -> Option<Self> {
        self.members.part(names).map(|members| Self { members })
    }

    fn changed_paths(&self, earlier: &Self) -> Option<Vec<String>> {
        self.members.changed_paths(&earlier.members)
    }

    fn remove_tombstones(&mut self, before_unix_secs: Option<i64>) -> usize {
        self.members.remove_tombstones(before_unix_secs)
    }

    fn is_empty(&self) -> bool {
        Mergeable::is_empty(&self.members)
    }

    fn retain_stamps(&mut self, keep: &mut dyn FnMut(i64) -> bool) -> bool {
        self.members.retain_stamps(keep)
    }

    fn stamped_after(&self, other: &Self) -> Option<Self> {
        self.members.stamped_after(&other.members).map(|members| Self { members })
    }

    fn removes_from(&self, stored: &Self) -> bool {
        self.members.removes_from(&stored.members)
    }
}
