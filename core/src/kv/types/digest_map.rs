//! A map for the entries of a mergeable value, with an incrementally maintained digest.

mod live;

use std::borrow::Borrow;
use std::fmt;
use std::marker::PhantomData;
use std::ops::{Deref, DerefMut, Index};
use std::sync::Arc;

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde::ser::{Serialize, Serializer};
use sha2::{Digest, Sha256};

use self::live::Live;
pub use self::live::Stripped;
use super::lazy_value::LazyValue;
use crate::prefetch::prefetch;
use crate::shared_map::{self, Change, SharedMap};

/// The size up to which searching a map for tombstones is about as quick as cloning it.
const MAX_UNLISTED: usize = 16;

/// The number of entries from which building a new map can be quicker than editing one entry at a time.
const MIN_BULK: usize = 32;

/// An entry of a [`DigestMap`].
pub trait MapEntry: Sized {
    /// Returns the entry's contribution to the map's [digest](DigestMap::digest): a hash of the key and the entry. Two
    /// hashes are equal exactly when the keys and the hashed fields are.
    fn digest(&self, key: &str) -> u128;

    /// Returns `true` if `other` has the same digest under the same key. Checked first, to avoid hashing.
    fn same_digest(&self, other: &Self) -> bool;

    /// Returns `true` if the entry marks a removal.
    fn is_tombstone(&self) -> bool;

    /// Removes the tombstones from an entry for which [`is_tombstone`](Self::is_tombstone) is `true`.
    fn stripped(&self) -> Stripped<Self> {
        Stripped { rest: None, tombstones: 1 }
    }
}

/// A map from names to entries whose clones share structure ([`SharedMap`]). The digest and the tombstone list are
/// computed on first use and updated incrementally afterwards.
pub struct DigestMap<V> {
    entries: SharedMap<Arc<str>, Arc<V>>,
    /// The sum of all entry digests, once computed.
    sum: LazyValue<u128>,
    /// The names of the tombstones, once computed.
    tombstones: LazyValue<SharedMap<Arc<str>, ()>>,
    /// Set only while the map has tombstones, and they are listed.
    live: Option<Arc<Live<V>>>,
}

impl<V> DigestMap<V> {
    /// Creates an empty map.
    #[must_use]
    pub const fn new() -> Self {
        Self { entries: SharedMap::new(), sum: LazyValue::new(), tombstones: LazyValue::new(), live: None }
    }

    /// Returns the number of entries.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns `true` if the map has no entries.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the entry for a key.
    #[must_use]
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        Arc<str>: Borrow<Q>,
    {
        self.entries.get(key).map(|value| &**value)
    }

    /// Returns the shared pointer to the entry for a key.
    #[must_use]
    pub fn get_shared(&self, key: &str) -> Option<&Arc<V>> {
        self.entries.get(key)
    }

    /// Returns the shared pointers to a key and its entry.
    #[must_use]
    pub fn get_entry(&self, key: &str) -> Option<(&Arc<str>, &Arc<V>)> {
        // A write usually follows this lookup and increments the reference counts of the neighbouring entries, so
        // prefetch those counts.
        let counts = |(name, value): &NamedEntry<V>| Arc::strong_count(name) + Arc::strong_count(value);
        self.entries.get_entry_among(key, |entries| prefetch(entries.iter().map(counts)))
    }

    /// Returns `true` if the map has an entry for the key.
    #[must_use]
    pub fn contains_key(&self, key: &str) -> bool {
        self.entries.contains_key(key)
    }

    /// Iterates over the entries in key order.
    #[must_use]
    pub fn iter(&self) -> Iter<'_, V> {
        Iter(self.entries.iter())
    }

    /// Iterates over shared pointers to the entries, in key order.
    #[must_use]
    pub fn iter_shared(&self) -> shared_map::Iter<'_, Arc<str>, Arc<V>> {
        self.entries.iter()
    }

    /// Iterates over the keys in order.
    pub fn keys(&self) -> impl Iterator<Item = &Arc<str>> {
        self.entries.keys()
    }

    /// Iterates over the entries without their keys.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.entries.values().map(|value| &**value)
    }

    /// Iterates in key order over the entries written since one map was cloned from the other; see
    /// [`SharedMap::changes_since`]. Includes entries that were rewritten with an equal value.
    pub fn changes_since<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = Change<'a, Arc<str>, Arc<V>>> {
        self.entries.changes_since_but(&earlier.entries, is_shared)
    }

    /// Returns the names of the entries that [`changes_since`](Self::changes_since) visits.
    pub(crate) fn changed_names(&self, earlier: &Self) -> Vec<String> {
        self.changes_since(earlier).map(|change| change.key.to_string()).collect()
    }

    /// Returns a map that shares the named entries with this one.
    pub(crate) fn part(&self, names: &[&str]) -> Self {
        let entries = names.iter().filter_map(|name| self.entries.get_entry(*name));
        entries.map(|(name, entry)| (name.clone(), entry.clone())).collect()
    }

    /// Iterates over the entries of `other` that are missing from this map or are not the same allocation here. Each
    /// comes with this map's entry, if any. A join needs to examine only these. The cost is proportional to the size of
    /// `other` or, for two clones of one map, to the writes since cloning.
    pub fn news_of<'a>(
        &'a self,
        other: &'a Self,
    ) -> impl Iterator<Item = (&'a Arc<str>, Option<&'a Arc<V>>, &'a Arc<V>)> {
        self.differing_entries_by(other, is_shared)
    }

    /// Like `news_of`, but may also skip entries for which `same` returns `true`. It does so when it walks both maps,
    /// and not when it looks up a few entries.
    pub(crate) fn differing_entries_by<'a>(
        &'a self,
        other: &'a Self,
        same: fn(&NamedEntry<V>, &NamedEntry<V>) -> bool,
    ) -> impl Iterator<Item = (&'a Arc<str>, Option<&'a Arc<V>>, &'a Arc<V>)> {
        // Looking up a few entries is cheaper than walking the whole map.
        let few = other.len() < self.len() / 8;
        let found = few.then(|| other.entries.iter().map(|(key, theirs)| (key, self.entries.get(key), theirs)));
        let found =
            found.into_iter().flatten().filter(|(_, ours, theirs)| !ours.is_some_and(|it| Arc::ptr_eq(it, theirs)));
        let changes = (!few).then(|| other.entries.changes_since_but(&self.entries, same));
        found.chain(changes.into_iter().flatten().filter_map(|one| Some((one.key, one.before, one.after?))))
    }
}

/// A name and its entry.
pub(crate) type NamedEntry<V> = (Arc<str>, Arc<V>);

fn is_shared<V>((key, value): &NamedEntry<V>, (other, its): &NamedEntry<V>) -> bool {
    // Compare the strings only in the rare case that a shared entry has two separate copies of its name.
    Arc::ptr_eq(value, its) && (Arc::ptr_eq(key, other) || key == other)
}

/// Returns `true` if visiting all `total` entries is quicker than looking up `part` of them.
const fn is_bulk(part: usize, total: usize) -> bool {
    part >= MIN_BULK && part > total / 2
}

impl<V: MapEntry> DigestMap<V> {
    /// Returns the order-independent sum of all entry digests. The first call visits every entry. Later changes update
    /// the sum incrementally.
    #[must_use]
    pub fn digest(&self) -> u128 {
        let all = || self.iter().fold(0, |sum: u128, (key, value)| sum.wrapping_add(value.digest(key)));
        *self.sum.get_or_init(all)
    }

    /// Iterates over the names of all tombstones, in order. The first call builds the list, and later writes update it
    /// incrementally.
    pub fn tombstones(&self) -> impl ExactSizeIterator<Item = (&Arc<str>, &())> {
        let tombstone = |(key, value): (&Arc<str>, &V)| value.is_tombstone().then(|| (key.clone(), ()));
        self.tombstones.get_or_init(|| self.iter().filter_map(tombstone).collect()).iter()
    }

    /// Builds the list of tombstones now, so that clones inherit it and need not search the whole map.
    fn list_tombstones(&self) {
        if self.len() > MAX_UNLISTED {
            let _ = self.tombstones();
        }
    }

    #[cfg(test)]
    pub(super) fn has_listed_tombstones(&self) -> bool {
        self.tombstones.get().is_some()
    }

    /// Returns a map of `entries`; for duplicate names the last entry wins. The result shares structure with this map
    /// where possible, so that [`changes_since`](Self::changes_since) between the two is cheap.
    #[must_use]
    pub fn replaced_by(&self, entries: Vec<(Arc<str>, Arc<V>)>) -> Self {
        let new: Self = entries.into_iter().collect();
        // If the new map is much smaller than this one, there is little structure to share.
        if new.len() < self.len() / 2 {
            return new;
        }
        let changes: Vec<_> = new.changes_since(self).take(new.len() / 8 + 1).collect();
        if changes.len() > new.len() / 8 {
            return new;
        }
        let mut shared = self.clone();
        for Change { key, after, .. } in changes {
            match after {
                Some(value) => shared.insert(key.clone(), value.clone()),
                None => shared.remove(key),
            };
        }
        shared
    }

    /// Inserts an entry and returns the previous one.
    pub fn insert(&mut self, key: Arc<str>, value: impl Into<Arc<V>>) -> Option<Arc<V>> {
        let value = value.into();
        if self.sum.get().is_none() && self.tombstones.get().is_none() {
            return self.entries.insert(key, value);
        }
        let old = self.entries.insert(key.clone(), value.clone());
        self.count(&key, old.as_deref(), Some(&value));
        old
    }

    /// Inserts all entries of `other`. The cost is proportional to the size of the smaller map.
    pub(crate) fn insert_all(&mut self, other: &Self) {
        if !is_bulk(other.len(), self.len() + other.len()) {
            for (key, value) in other.iter_shared() {
                self.insert(key.clone(), value.clone());
            }
            return;
        }
        let earlier = std::mem::replace(self, other.clone());
        for (key, value) in earlier.iter_shared().filter(|(key, _)| !other.contains_key(key)) {
            self.insert(key.clone(), value.clone());
        }
    }

    /// Replaces an existing entry if `wanted` accepts it, and returns the old entry. Does a single lookup.
    pub(crate) fn replace_if(&mut self, key: &str, value: &Arc<V>, wanted: impl FnOnce(&V) -> bool) -> Option<Arc<V>> {
        let old = self.entries.replace_if(key, |old| wanted(old).then(|| value.clone()))?;
        self.count(key, Some(&old), Some(value));
        Some(old)
    }

    /// Removes an entry.
    pub fn remove(&mut self, key: &str) -> Option<Arc<V>> {
        let old = self.entries.remove(key)?;
        self.count(key, Some(&old), None);
        Some(old)
    }

    /// Keeps only the entries for which `keep` returns `true`.
    pub fn retain(&mut self, mut keep: impl FnMut(&Arc<str>, &V) -> bool) {
        let gone: Vec<Arc<str>> =
            self.iter().filter(|(key, value)| !keep(key, value)).map(|(key, _)| key.clone()).collect();
        self.remove_all(&gone);
    }

    /// Removes the tombstones for which `keep` returns `false`, and returns their number. Once the tombstones are
    /// listed, the cost is proportional to their number.
    pub fn retain_tombstones(&mut self, keep: impl Fn(&V) -> bool) -> usize {
        // Fast path for heartbeats, which have a single entry. Checking that entry is cheaper than building the
        // tombstone list.
        if self.len() == 1 && !self.values().any(V::is_tombstone) {
            return 0;
        }
        let before = self.len();
        if is_bulk(self.tombstone_count(), before) {
            self.retain(|_, value| !value.is_tombstone() || keep(value));
        } else {
            let gone = self.tombstones().map(|(key, ())| key).filter(|key| !self.get(&***key).is_some_and(&keep));
            let gone: Vec<Arc<str>> = gone.cloned().collect();
            self.remove_all(&gone);
        }
        before - self.len()
    }

    /// Returns the number of tombstones without listing them.
    fn tombstone_count(&self) -> usize {
        match self.tombstones.get() {
            Some(listed) => listed.len(),
            None => self.values().filter(|value| value.is_tombstone()).count(),
        }
    }

    /// Removes entries. `keys` must be in the map, and in order.
    fn remove_all(&mut self, keys: &[Arc<str>]) {
        if !is_bulk(keys.len(), self.len()) {
            for key in keys {
                self.remove(key);
            }
            return;
        }
        let mut gone = keys.iter().peekable();
        let kept = self.iter_shared().filter(|(key, _)| gone.next_if_eq(key).is_none());
        *self = kept.map(|(key, value)| (key.clone(), value.clone())).collect();
        self.list_tombstones();
    }

    /// Updates the cached digest, the tombstone list and the copy without tombstones after a write.
    fn count(&mut self, key: &str, old: Option<&V>, new: Option<&V>) {
        if let Some(tombstones) = self.tombstones.get_mut() {
            match new {
                Some(new) if new.is_tombstone() => _ = tombstones.insert(key.into(), ()),
                _ if old.is_some_and(|old| old.is_tombstone()) => _ = tombstones.remove(key),
                _ => {}
            }
        }
        if self.live.is_some() {
            self.update_live(key, old);
        }
        if let Some(sum) = self.sum.get().copied()
            && !old.zip(new).is_some_and(|(old, new)| old.same_digest(new))
        {
            let adds = |value: Option<&V>| value.map_or(0, |value| value.digest(key));
            self.sum = LazyValue::Ready(sum.wrapping_sub(adds(old)).wrapping_add(adds(new)));
        }
    }
}

impl<V: MapEntry + Clone> DigestMap<V> {
    /// Returns a guard for modifying an entry. The change is stored when the guard is dropped.
    pub fn get_mut(&mut self, key: &str) -> Option<EntryMut<'_, V>> {
        let (key, value) = self.entries.get_entry(key)?;
        let (key, value) = (key.clone(), value.clone());
        Some(EntryMut { map: self, key, value })
    }
}

/// A guard that gives mutable access to an entry of a [`DigestMap`].
pub struct EntryMut<'a, V: MapEntry> {
    map: &'a mut DigestMap<V>,
    key: Arc<str>,
    value: Arc<V>,
}

impl<V: MapEntry> Deref for EntryMut<'_, V> {
    type Target = V;

    fn deref(&self) -> &V {
        &self.value
    }
}

impl<V: MapEntry + Clone> DerefMut for EntryMut<'_, V> {
    fn deref_mut(&mut self) -> &mut V {
        Arc::make_mut(&mut self.value)
    }
}

impl<V: MapEntry> Drop for EntryMut<'_, V> {
    fn drop(&mut self) {
        if !self.map.get_shared(&self.key).is_some_and(|known| Arc::ptr_eq(known, &self.value)) {
            self.map.insert(self.key.clone(), self.value.clone());
        }
    }
}

/// Hashes the parts with length prefixes, so that different lists never produce the same input.
pub(crate) fn digest_of<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> u128 {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update((part.len() as u64).to_le_bytes());
        hash.update(part);
    }
    hash.finalize().iter().take(16).fold(0, |sum, byte| sum << 8 | u128::from(*byte))
}

/// An iterator over the entries of a [`DigestMap`], in key order.
#[derive(Clone)]
pub struct Iter<'a, V>(shared_map::Iter<'a, Arc<str>, Arc<V>>);

impl<'a, V> Iterator for Iter<'a, V> {
    type Item = (&'a Arc<str>, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        self.0.next().map(|(key, value)| (key, &**value))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.0.size_hint()
    }
}

impl<V> ExactSizeIterator for Iter<'_, V> {}

impl<'a, V> IntoIterator for &'a DigestMap<V> {
    type Item = (&'a Arc<str>, &'a V);
    type IntoIter = Iter<'a, V>;

    fn into_iter(self) -> Iter<'a, V> {
        self.iter()
    }
}

impl<V, T: Into<Arc<V>>> FromIterator<(Arc<str>, T)> for DigestMap<V> {
    fn from_iter<I: IntoIterator<Item = (Arc<str>, T)>>(entries: I) -> Self {
        let entries = entries.into_iter().map(|(key, value)| (key, value.into()));
        Self { entries: entries.collect(), ..Self::new() }
    }
}

impl<V, T: Into<Arc<V>>, const N: usize> From<[(Arc<str>, T); N]> for DigestMap<V> {
    fn from(entries: [(Arc<str>, T); N]) -> Self {
        entries.into_iter().collect()
    }
}

/// Panics if the key is not in the map.
impl<V> Index<&str> for DigestMap<V> {
    type Output = V;

    fn index(&self, key: &str) -> &V {
        &self.entries[key]
    }
}

impl<V> Clone for DigestMap<V> {
    fn clone(&self) -> Self {
        Self {
            entries: self.entries.clone(),
            sum: self.sum.clone(),
            tombstones: self.tombstones.clone(),
            live: self.live.clone(),
        }
    }
}

impl<V> Default for DigestMap<V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<V: PartialEq> PartialEq for DigestMap<V> {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.changes_since(other).all(|change| change.before == change.after)
    }
}

impl<V: Eq> Eq for DigestMap<V> {}

impl<V: fmt::Debug> fmt::Debug for DigestMap<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl<V: Serialize> Serialize for DigestMap<V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter().map(|(key, value)| (&**key, value)))
    }
}

impl<'de, V: Deserialize<'de>> Deserialize<'de> for DigestMap<V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Entries<V>(PhantomData<V>);

        impl<'de, V: Deserialize<'de>> Visitor<'de> for Entries<V> {
            type Value = DigestMap<V>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a map")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<DigestMap<V>, A::Error> {
                // The length comes from the sender and is untrusted, so do not preallocate.
                let mut entries: Vec<(Arc<str>, V)> = Vec::new();
                while let Some((key, value)) = map.next_entry::<String, V>()? {
                    entries.push((key.into(), value));
                }
                Ok(entries.into_iter().collect())
            }
        }

        deserializer.deserialize_map(Entries(PhantomData))
    }
}

#[cfg(test)]
mod tests;
