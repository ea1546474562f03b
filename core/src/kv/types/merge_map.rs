//! A mergeable map of mergeable values.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::digest_map::{DigestMap, MapEntry, Stripped, digest_of};
use super::lww_map::micros;
use crate::clock::Now;
use crate::kv::value::{ForgottenRemovals, Mergeable};
use crate::shared_map::Change;

/// A map from names to mergeable values, such as counters by tenant or sets by zone.
///
/// Concurrent changes to an entry are merged by the value's own rules, even if two nodes create the entry at the same
/// time. A removal discards all concurrent writes to the entry, and a recreated entry starts empty.
///
/// ```
/// # use annulus_core as annulus;
/// use annulus::clock::Now;
/// use annulus::kv::{Counter, MergeMap, Mergeable, Writer};
///
/// let now = Now::read();
/// let mut here = MergeMap::<Counter>::new();
/// here.update("tenant-7", |requests| requests.increment(&Writer::new("node-1"), 1));
/// let mut there = here.clone();
/// here.update("tenant-7", |requests| requests.increment(&Writer::new("node-1"), 1));
/// there.update("tenant-7", |requests| requests.increment(&Writer::new("node-2"), 5));
/// here.join(&there, now);
/// assert_eq!(here.get("tenant-7").map(Counter::value), Some(7));
/// ```
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(transparent, bound(serialize = "V: Serialize", deserialize = "V: Deserialize<'de>"))]
pub struct MergeMap<V> {
    entries: DigestMap<Generation<V>>,
}

/// One lifetime of an entry, from its creation to its removal. A generation without a value is a tombstone.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(bound(serialize = "V: Serialize", deserialize = "V: Deserialize<'de>"))]
struct Generation<V> {
    #[serde(default = "Option::default", skip_serializing_if = "Option::is_none")]
    value: Option<V>,
    /// When the entry was last removed, in microseconds since the Unix epoch, or 0 if never.
    since: i64,
}

/// The bounds required of values in a [`MergeMap`]. Implemented for every type that qualifies. `Serialize` must be
/// deterministic.
pub trait MergeValue: Mergeable + PartialEq + Serialize + DeserializeOwned {}

impl<V: Mergeable + PartialEq + Serialize + DeserializeOwned> MergeValue for V {}

impl<V: MergeValue> MapEntry for Generation<V> {
    fn digest(&self, key: &str) -> u128 {
        let value = serde_cbor::to_vec(&self.value).unwrap_or_default();
        digest_of([key.as_bytes(), &self.since.to_le_bytes(), &value])
    }

    fn same_digest(&self, other: &Self) -> bool {
        self == other
    }

    /// Returns `true` if the entry was removed, or if its value contains tombstones. The second case lets the removal
    /// of expired tombstones find the nested ones.
    fn is_tombstone(&self) -> bool {
        self.value.as_ref().is_none_or(|value| value.clone().remove_tombstones(None) > 0)
    }

    fn stripped(&self) -> Stripped<Self> {
        let Some(mut value) = self.value.clone() else { return Stripped { rest: None, tombstones: 1 } };
        let tombstones = value.remove_tombstones(None);
        Stripped { rest: Some(Self { value: Some(value), since: self.since }), tombstones }
    }
}

/// Returns the path of an entry. It starts with the length of the name, which may contain any character.
fn entry_path(name: &str) -> String {
    format!("{}:{name}", name.len())
}

fn nested_path(name: &str, inner: &str) -> String {
    format!("{}/{inner}", entry_path(name))
}

/// Returns the entry's name, and the path inside its value if there is one.
fn split_path(path: &str) -> Option<(&str, Option<&str>)> {
    let (len, rest) = path.split_once(':')?;
    let (name, inner) = rest.split_at_checked(len.parse().ok()?)?;
    Some((name, inner.strip_prefix('/')))
}

impl<V: MergeValue> Generation<V> {
    /// Returns the path of the entry, and those inside its value if that has parts.
    fn paths(&self, name: &str) -> Vec<String> {
        let divisible = self.value.iter().filter(|value| value.part_at(&[]).is_some());
        let nested = divisible.flat_map(Mergeable::paths).map(|inner| nested_path(name, &inner));
        nested.chain([entry_path(name)]).collect()
    }

    /// Returns the tombstone that ends this generation.
    fn removed(&self, now: Now) -> Self {
        Self { value: None, since: micros(now).max(self.since.saturating_add(1)) }
    }

    /// Moves what was written after the removal that began `theirs` into that generation.
    ///
    /// A writer without a tombstone starts again at the first generation, which an old copy of a later one would replace.
    fn recreated_after(&self, theirs: &Self, forgotten: ForgottenRemovals) -> Option<Self> {
        let mine = self.value.as_ref()?;
        let other = theirs.value.as_ref()?;
        let since = theirs.since;
        if self.since == since {
            return mine.recreated_after(other, forgotten).map(|value| Self { value: Some(value), since });
        }
        if self.since != 0 || since >= forgotten.before.saturating_mul(1_000_000) {
            return None;
        }

        let mut later = mine.clone();
        let value = match later.retain_stamps(&mut |stamp| stamp > since) {
            true => (!later.is_empty()).then_some(later),
            false => forgotten.is_later_copy.then(|| mine.clone()),
        };
        Some(Self { value: Some(value?), since })
    }

    /// Returns the change that `theirs` would make to this entry, if any.
    fn change_from(&self, theirs: &Self, now: Now) -> Option<Self> {
        match theirs.since.cmp(&self.since) {
            std::cmp::Ordering::Greater => Some(theirs.clone()),
            std::cmp::Ordering::Less => None,
            std::cmp::Ordering::Equal => match (&self.value, &theirs.value) {
                (_, None) => None,
                // The remote entry was recreated after the removal that the local tombstone records.
                (None, Some(_)) => Some(theirs.clone()),
                (Some(mine), Some(theirs)) => {
                    let change = mine.clone().join(theirs, now)?;
                    Some(Self { value: Some(change), since: self.since })
                }
            },
        }
    }
}

impl<V> MergeMap<V> {
    /// Creates an empty map.
    #[must_use]
    pub const fn new() -> Self {
        Self { entries: DigestMap::new() }
    }

    /// Returns the value for a name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&V> {
        self.entries.get(name).and_then(|life| life.value.as_ref())
    }

    /// Iterates over the entries in name order, skipping removed ones.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &V)> {
        self.entries.iter().filter_map(|(name, life)| Some((&**name, life.value.as_ref()?)))
    }
}

impl<V: MergeValue> MergeMap<V> {
    /// Modifies an entry in place. A missing entry is first created with the default value.
    pub fn update(&mut self, name: &str, change: impl FnOnce(&mut V))
    where
        V: Default,
    {
        let known = self.entries.get(name);
        let mut life = match known.filter(|life| life.value.is_some()) {
            Some(life) => life.clone(),
            None => Generation { value: Some(V::default()), since: known.map_or(0, |removed| removed.since) },
        };
        if let Some(value) = &mut life.value {
            change(value);
        }
        self.entries.insert(name.into(), life);
    }

    /// Removes an entry. Returns `true` if it existed.
    pub fn remove(&mut self, now: Now, name: &str) -> bool {
        let Some(known) = self.entries.get(name).filter(|life| life.value.is_some()) else { return false };
        let removed = known.removed(now);
        self.entries.insert(name.into(), removed);
        true
    }

    fn merge_entry(&mut self, name: &Arc<str>, news: &Generation<V>, now: Now) {
        let mut life = news.clone();
        if let Some(known) = self.entries.get(name).filter(|known| known.since == news.since)
            && let (Some(mine), Some(theirs)) = (&known.value, &news.value)
        {
            let mut both = mine.clone();
            both.join(theirs, now);
            life.value = Some(both);
        }
        self.entries.insert(name.clone(), life);
    }
}

impl<V: MergeValue> Mergeable for MergeMap<V> {
    fn join(&mut self, other: &Self, now: Now) -> Option<Self> {
        let mut change = DigestMap::new();
        for (key, before, theirs) in self.entries.news_of(&other.entries) {
            if let Some(news) =
                before.map_or_else(|| Some(Generation::clone(theirs)), |mine| mine.change_from(theirs, now))
            {
                change.insert(key.clone(), news);
            }
        }
        for (name, news) in change.iter_shared() {
            self.merge_entry(name, news, now);
        }
        if change.is_empty() {
            return None;
        }
        self.entries.prepare_for_readers();
        Some(Self { entries: change })
    }

    fn delta(&self, base: Option<&Self>, now: Now) -> Option<Self> {
        let nothing = Self::new();
        let mut delta = DigestMap::new();
        for Change { key, before, after } in self.entries.edits_of(&base.unwrap_or(&nothing).entries) {
            let changed = match (before, after) {
                (None, Some(new)) => Some(Generation::clone(new)),
                (Some(old), Some(new)) => match (&old.value, &new.value) {
                    (Some(base), Some(value)) if old.since == new.since => {
                        value.delta(Some(base), now).map(|value| Generation { value: Some(value), since: new.since })
                    }
                    // The writer recreated the entry without seeing its tombstone, so carry the removal time over.
                    (None, Some(_)) => Some(Generation { value: new.value.clone(), since: old.since.max(new.since) }),
                    _ => old.change_from(new, now),
                },
                // A missing tombstone is not a removal, because readers receive maps without tombstones.
                (Some(old), None) if old.value.is_some() => Some(old.removed(now)),
                _ => None,
            };
            if let Some(changed) = changed {
                delta.insert(key.clone(), changed);
            }
        }
        delta.prepare_for_readers();
        (!delta.is_empty()).then_some(Self { entries: delta })
    }

    fn content(&self) -> Vec<String> {
        self.entries.keys().map(ToString::to_string).collect()
    }

    fn changed_since(&self, earlier: &Self) -> Vec<String> {
        self.entries.changed_names(&earlier.entries)
    }

    fn part(&self, names: &[&str]) -> Option<Self> {
        Some(Self { entries: self.entries.part(names) })
    }

    fn paths(&self) -> Vec<String> {
        self.entries.iter().flat_map(|(name, life)| life.paths(name)).collect()
    }

    fn part_at(&self, paths: &[&str]) -> Option<Self> {
        let mut by_name = BTreeMap::<&str, Vec<&str>>::new();
        for (name, inner) in paths.iter().filter_map(|path| split_path(path)) {
            by_name.entry(name).or_default().extend(inner);
        }
        let part = |(name, inner): (&str, Vec<&str>)| {
            let (name, life) = self.entries.get_entry(name)?;
            let part = match life.value.as_ref().and_then(|value| value.part_at(&inner)) {
                Some(value) => Arc::new(Generation { value: Some(value), since: life.since }),
                None => life.clone(),
            };
            Some((name.clone(), part))
        };
        Some(Self { entries: by_name.into_iter().filter_map(part).collect() })
    }

    fn changed_paths(&self, earlier: &Self) -> Option<Vec<String>> {
        let mut paths = Vec::new();
        for Change { key, before, after } in self.entries.changes_since(&earlier.entries) {
            let versions = before.zip(after).filter(|(old, new)| old.since == new.since);
            match versions.and_then(|(old, new)| new.value.as_ref()?.changed_paths(old.value.as_ref()?)) {
                Some(inner) => paths.extend(inner.iter().map(|inner| nested_path(key, inner))),
                None => paths.extend(before.into_iter().chain(after).flat_map(|life| life.paths(key))),
            }
        }
        Some(paths)
    }

    fn remove_tombstones(&mut self, before_unix_secs: Option<i64>) -> usize {
        if before_unix_secs.is_none()
            && let Some(removed) = self.entries.strip_prepared()
        {
            return removed;
        }
        let is_old = |since: i64| before_unix_secs.is_none_or(|before| since < before.saturating_mul(1_000_000));
        let names: Vec<Arc<str>> = self.entries.tombstones().map(|(name, ())| name.clone()).collect();
        let mut removed = 0;
        for name in names {
            let Some(life) = self.entries.get(&name) else { continue };
            match &life.value {
                None if is_old(life.since) => {
                    self.entries.remove(&name);
                    removed += 1;
                }
                None => {}
                Some(value) => {
                    let mut value = value.clone();
                    let inside = value.remove_tombstones(before_unix_secs);
                    if inside > 0 {
                        let since = life.since;
                        self.entries.insert(name, Generation { value: Some(value), since });
                        removed += inside;
                    }
                }
            }
        }
        removed
    }

    fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    fn removal_of(&self, change: &Self) -> Option<i64> {
        let removal = |name: &Arc<str>| {
            let held = self.entries.get(name)?;
            let written = change.entries.get(name)?;
            let value = written.value.as_ref()?;
            match held.since.cmp(&written.since) {
                std::cmp::Ordering::Greater => Some(held.since),
                std::cmp::Ordering::Equal => held.value.as_ref()?.removal_of(value),
                std::cmp::Ordering::Less => None,
            }
        };
        let smaller = if self.entries.len() < change.entries.len() { self } else { change };
        smaller.entries.keys().filter_map(removal).min()
    }

    fn recreated_after(&self, other: &Self, forgotten: ForgottenRemovals) -> Option<Self> {
        let recreated = |name: &Arc<str>| self.entries.get(name)?.recreated_after(other.entries.get(name)?, forgotten);
        let smaller = if self.entries.len() < other.entries.len() { self } else { other };
        let mut entries = DigestMap::new();
        for name in smaller.entries.keys() {
            if let Some(life) = recreated(name) {
                entries.insert(name.clone(), life);
            }
        }
        (!entries.is_empty()).then_some(Self { entries })
    }
}

impl<V> Default for MergeMap<V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<V: fmt::Debug> fmt::Debug for MergeMap<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entries = self.entries.iter().map(|(name, life)| (name, (life.value.as_ref(), life.since)));
        f.debug_map().entries(entries).finish()
    }
}

#[cfg(test)]
proptest::proptest! {
    #[test]
    fn digests_are_equal_exactly_when_all_fields_are(lives in [("[ab]", 0..2_i64, 0..3_u64), ("[ab]", 0..2, 0..3)]) {
        let [one, other] = lives.clone().map(|(key, since, count)| {
            let mut counter = super::counter::Counter::default();
            counter.increment(&super::counter::Writer::new("n"), count);
            Generation { value: (count > 0).then_some(counter), since }.digest(&key)
        });
        assert_eq!(one == other, lives[0] == lives[1]);
    }
}
