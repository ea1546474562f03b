//! A mergeable last-writer-wins map.

pub(crate) mod json_map;
mod slot_serde;
mod slot_value;

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use serde::de::{Deserialize, DeserializeOwned};
use serde::ser::Serialize;

pub use self::json_map::JsonEdit;
use self::slot_value::SlotValue;
use super::digest_map::{DigestMap, MapEntry, digest_of};
use crate::clock::Now;
use crate::kv::value::Mergeable;
use crate::shared_map::Change;

/// The id of the codec returned by [`LwwMap::codec`].
pub const LWW_MAP_CODEC: &str = "annulus.lwwmap";

/// The year 2500, in microseconds since the Unix epoch. A later timestamp indicates corruption, and would win over
/// every real write.
pub(crate) const LATEST_MICROS: i64 = 16_725_225_600_000_000;

/// A map from names to values in which the latest write of each entry wins.
///
/// Clones share structure, so cloning is cheap and changing one entry does not copy the rest.
///
/// Each entry has a stamp: the time of its last write, in microseconds since the Unix epoch. The greater stamp wins. On
/// equal stamps, a removal wins over a value, and otherwise the greater CBOR encoding wins, where a struct with more
/// fields counts as greater. Replicas therefore converge, provided that equal values have equal encodings (do not use
/// `HashMap` inside `V`).
///
/// With [`CborCodec`](crate::kv::CborCodec), an entry keeps its writer's data until it is written again, even on nodes
/// with another version of `V`. An entry that such a node cannot decode is invisible there, but can be overwritten or
/// removed by name.
///
/// A removed entry remains as a tombstone until the store expires it. Stamps in the future are accepted, so that a
/// wrong clock does not lose a write. Only stamps beyond the year 2500 are rejected.
///
/// Values of type `serde_json::Value` that arrive from a store or the HTTP API stay encoded until they are read, for
/// example with [`LwwMap::get`]. The entry then keeps the decoded value, which can be 100 times as large.
///
/// In a compare-and-swap, modify the map that the callback receives. [`LwwMap::insert`] then stamps the entry later
/// than the write that it replaces, even if that write came from a faster clock.
///
/// ```
/// # use annulus_core as annulus;
/// use annulus::clock::Now;
/// use annulus::kv::{LwwMap, Mergeable};
///
/// let now = Now::read();
/// let mut here = LwwMap::new();
/// let mut there = LwwMap::new();
/// here.insert(now, "colour", "red".to_string());
/// there.insert(now, "size", "large".to_string());
/// here.join(&there, now);
/// assert_eq!(here.iter().count(), 2);
///
/// here.remove(now, "colour");
/// there.join(&here, now);
/// assert_eq!(there.get("colour"), None);
/// ```
#[derive(Clone, PartialEq, serde::Serialize, serde::Deserialize)]
#[serde(transparent, bound(serialize = "V: Serialize", deserialize = "V: Deserialize<'de>"))]
pub struct LwwMap<V> {
    entries: DigestMap<Slot<V>>,
}

/// One entry. Without a value it is a tombstone.
#[derive(Clone, Debug, PartialEq, serde::Serialize)]
struct Slot<V> {
    /// Omitted for a tombstone. A value may serialise as null, so only the field's absence marks a tombstone.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<SlotValue<V>>,
    /// Microseconds since the Unix epoch.
    stamp: i64,
}

impl<V> Slot<V> {
    /// Returns the value, unless the entry is a tombstone or undecodable.
    fn readable(&self) -> Option<&SlotValue<V>> {
        self.value.as_ref()?.readable()
    }
}

/// The bounds required of values in a [`LwwMap`].
///
/// Implemented for every type that qualifies. `Serialize` must be deterministic.
pub trait LwwValue: Clone + fmt::Debug + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static {}

impl<V: Clone + fmt::Debug + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static> LwwValue for V {}

/// Returns `now` in microseconds since the Unix epoch, the unit of stamps.
pub(crate) fn micros(now: Now) -> i64 {
    i64::try_from(now.unix.as_micros()).unwrap_or(i64::MAX)
}

impl<V: LwwValue> Slot<V> {
    /// Orders two writes. Only writes with equal stamps and encodings compare equal.
    fn order(&self, other: &Self) -> Ordering {
        self.stamp.cmp(&other.stamp).then_with(|| match (&self.value, &other.value) {
            (None, None) => Ordering::Equal,
            (None, Some(_)) => Ordering::Greater,
            (Some(_), None) => Ordering::Less,
            (Some(SlotValue::Plain(mine)), Some(SlotValue::Plain(theirs))) if mine == theirs => Ordering::Equal,
            (Some(mine), Some(theirs)) => mine.break_tie(theirs),
        })
    }
}

impl<V> LwwMap<V> {
    /// Creates an empty map.
    #[must_use]
    pub const fn new() -> Self {
        Self { entries: DigestMap::new() }
    }

    /// Returns the value for a key.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&V> {
        self.held(key)?.get()
    }

    fn held(&self, key: &str) -> Option<&SlotValue<V>> {
        self.entries.get(key)?.value.as_ref()
    }

    /// Iterates over the entries in key order, skipping tombstones.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &V)> {
        self.entries.iter().filter_map(|(key, slot)| Some((&**key, slot.value.as_ref()?.get()?)))
    }

    /// Returns the number of entries, excluding tombstones. Takes linear time.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.values().filter(|slot| slot.readable().is_some()).count()
    }

    /// Returns `true` if the map has no entries. Unlike [`Mergeable::is_empty`], this ignores tombstones.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.values().all(|slot| slot.readable().is_none())
    }

    /// Returns when an entry was last written or removed, in microseconds since the Unix epoch.
    #[must_use]
    pub fn stamp(&self, key: &str) -> Option<i64> {
        self.entries.get(key).map(|slot| slot.stamp)
    }
}

impl<V: LwwValue> LwwMap<V> {
    /// Writes an entry with the timestamp `now`. If the existing entry's timestamp is not earlier than that, uses a
    /// timestamp just after it instead.
    pub fn insert(&mut self, now: Now, key: impl AsRef<str>, value: V) {
        self.write(now, key.as_ref().into(), Some(SlotValue::Plain(value)));
    }

    /// Removes an entry and returns its value. Leaves a tombstone even if the map lacks the entry, because an earlier
    /// write may still be on its way from another node.
    pub fn remove(&mut self, now: Now, key: &str) -> Option<V> {
        let value = self.get(key).cloned();
        self.write(now, key.into(), None);
        value
    }

    fn write(&mut self, now: Now, key: Arc<str>, value: Option<SlotValue<V>>) {
        let earliest = self.entries.get(&key).map_or(i64::MIN, |slot| slot.stamp.saturating_add(1));
        self.entries.insert(key, Slot { value, stamp: micros(now).max(earliest) });
    }

    /// Iterates over the entries that changed since this map was cloned from `earlier`, as `(key, old, new)`. The cost
    /// is proportional to the number of writes, not to the size of the map.
    ///
    /// ```
    /// # use annulus_core::clock::Now;
    /// # use annulus_core::kv::LwwMap;
    /// # let now = Now::read();
    /// let mut flags = LwwMap::new();
    /// flags.insert(now, "dark-mode", true);
    /// let earlier = flags.clone();
    /// flags.insert(now, "beta", false);
    /// assert!(flags.changes_since(&earlier).eq([("beta", None, Some(&false))]));
    /// ```
    pub fn changes_since<'a>(
        &'a self,
        earlier: &'a Self,
    ) -> impl Iterator<Item = (&'a str, Option<&'a V>, Option<&'a V>)> {
        self.held_changes(earlier)
            .map(|(key, old, new)| (key, old.and_then(SlotValue::get), new.and_then(SlotValue::get)))
    }

    /// Like [`LwwMap::changes_since`], but keeps the values encoded.
    fn held_changes<'a>(
        &'a self,
        earlier: &'a Self,
    ) -> impl Iterator<Item = (&'a str, Option<&'a SlotValue<V>>, Option<&'a SlotValue<V>>)> {
        let value = |slot: Option<&'a Arc<Slot<V>>>| slot.and_then(|slot| slot.readable());
        let changes = self.entries.changes_since(&earlier.entries);
        changes.map(move |one| (&**one.key, value(one.before), value(one.after))).filter(|(_, old, new)| old != new)
    }

    /// Returns a digest of all entries and stamps, including tombstones. Maps with the same writes have equal digests
    /// on every node. After the first call, the digest is maintained incrementally.
    #[must_use]
    pub fn digest(&self) -> u128 {
        self.entries.digest()
    }

    /// Builds a map from plain JSON, `{"entry": value}`, with every entry stamped `now`. Use the result in a join or a
    /// compare-and-swap.
    ///
    /// # Errors
    /// Returns an error if a value does not deserialise as `V`.
    pub fn from_plain_json(now: Now, json: serde_json::Map<String, serde_json::Value>) -> serde_json::Result<Self> {
        let stamp = micros(now);
        let slot = |(key, json): (String, _)| {
            Ok((Arc::from(key), Slot { value: Some(SlotValue::Plain(serde_json::from_value(json)?)), stamp }))
        };
        Ok(Self { entries: json.into_iter().map(slot).collect::<serde_json::Result<_>>()? })
    }
}

impl<V: LwwValue> MapEntry for Slot<V> {
    fn digest(&self, key: &str) -> u128 {
        let value = self.value.as_ref().map(SlotValue::encoding);
        let parts = [Some(key.as_bytes()), Some(&self.stamp.to_le_bytes()), value.as_deref()];
        digest_of(parts.into_iter().flatten())
    }

    fn same_digest(&self, other: &Self) -> bool {
        self.order(other).is_eq()
    }

    fn is_tombstone(&self) -> bool {
        self.value.is_none()
    }
}

impl<V: LwwValue> Mergeable for LwwMap<V> {
    fn join(&mut self, other: &Self, _now: Now) -> Option<Self> {
        let mut change = Vec::new();
        for (key, mine, slot) in self.entries.news_of(&other.entries) {
            if slot.stamp < LATEST_MICROS && mine.is_none_or(|mine| slot.order(mine).is_gt()) {
                change.push((key.clone(), slot.clone()));
            }
        }
        if change.is_empty() {
            return None;
        }
        let entries: DigestMap<_> = change.into_iter().collect();
        self.entries.insert_all(&entries);
        self.entries.prepare_for_readers();
        Some(Self { entries })
    }

    fn delta(&self, base: Option<&Self>, now: Now) -> Option<Self> {
        let nothing = Self::new();
        let mut delta = Vec::new();
        for Change { key, before, after } in self.entries.edits_of(&base.unwrap_or(&nothing).entries) {
            match (before, after) {
                (old, Some(new)) if new.stamp < LATEST_MICROS && old.is_none_or(|old| new.order(old).is_gt()) => {
                    delta.push((key.clone(), new.clone()));
                }
                // A missing tombstone or undecodable entry is not a removal, because readers do not see them.
                (Some(old), None) if old.readable().is_some() => {
                    let stamp = micros(now).max(old.stamp.saturating_add(1));
                    delta.push((key.clone(), Arc::new(Slot { value: None, stamp })));
                }
                _ => {}
            }
        }
        let mut entries: DigestMap<_> = delta.into_iter().collect();
        entries.prepare_for_readers();
        (!entries.is_empty()).then_some(Self { entries })
    }

    fn content(&self) -> Vec<String> {
        self.entries.keys().map(ToString::to_string).collect()
    }

    fn changed_since(&self, earlier: &Self) -> Vec<String> {
        self.held_changes(earlier).map(|(name, ..)| name.to_owned()).collect()
    }

    fn part(&self, names: &[&str]) -> Option<Self> {
        Some(Self { entries: self.entries.part(names) })
    }

    fn changed_paths(&self, earlier: &Self) -> Option<Vec<String>> {
        Some(self.entries.changed_names(&earlier.entries))
    }

    fn remove_tombstones(&mut self, before_unix_secs: Option<i64>) -> usize {
        let Some(before) = before_unix_secs.map(|secs| secs.saturating_mul(1_000_000)) else {
            return self.entries.strip_prepared().unwrap_or_else(|| self.entries.retain_tombstones(|_| false));
        };
        let removed = self.entries.retain_tombstones(|slot| slot.stamp >= before);
        self.entries.prepare_for_readers();
        removed
    }

    fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    fn retain_stamps(&mut self, keep: &mut dyn FnMut(i64) -> bool) -> bool {
        self.entries.retain(|_, slot| keep(slot.stamp));
        true
    }

    fn stamped_after(&self, other: &Self) -> Option<Self> {
        let after_removal = |(key, slot): (&Arc<str>, &Slot<V>)| {
            let removal = other.entries.get(key).filter(|held| held.is_tombstone() && held.stamp >= slot.stamp)?;
            let later = Slot { value: Some(slot.value.clone()?), stamp: removal.stamp.saturating_add(1) };
            Some((key.clone(), Arc::new(later)))
        };
        let entries: DigestMap<_> = self.entries.iter().filter_map(after_removal).collect();
        (!entries.is_empty()).then_some(Self { entries })
    }

    fn removes_from(&self, stored: &Self) -> bool {
        self.entries.iter().any(|(key, slot)| slot.value.is_none() && stored.held(key).is_some())
    }
}

impl<V> Default for LwwMap<V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<V: fmt::Debug> fmt::Debug for LwwMap<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entries = self.entries.iter().map(|(key, slot)| (key, (slot.value.as_ref(), slot.stamp)));
        f.debug_map().entries(entries).finish()
    }
}

#[cfg(test)]
mod tests;
