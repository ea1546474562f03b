//! The stored keys by name. Old deletes have a set of their own, so that they do not slow down the lookup of other
//! keys.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use super::slot::Slot;
use crate::kv::codec::Scope;

/// An ordered map of all keys, with their digests. Most methods behave like those of [`BTreeMap`].
#[derive(Default)]
pub(crate) struct KeyTable {
    current: BTreeSet<Slot>,
    old_deletes: BTreeSet<Slot>,
    /// The digests of the keys that have no slot, but only keyless tombstones.
    other_digests: BTreeMap<Arc<str>, u64>,
    /// The keys of each registration of values.
    totals: BTreeMap<Arc<Scope>, Total>,
}

/// A number of keys, and the sum of their digests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Total {
    pub(crate) keys: u64,
    pub(crate) sum: u64,
}

impl Total {
    pub(crate) const fn of_key(digest: u64) -> Self {
        Self { keys: 1, sum: digest }
    }

    pub(crate) const fn plus(self, other: Self) -> Self {
        Self { keys: self.keys + other.keys, sum: self.sum.wrapping_add(other.sum) }
    }

    const fn minus(self, other: Self) -> Self {
        Self { keys: self.keys.saturating_sub(other.keys), sum: self.sum.wrapping_sub(other.sum) }
    }
}

impl KeyTable {
    pub(crate) fn len(&self) -> usize {
        self.current.len() + self.old_deletes.len()
    }

    #[inline]
    pub(crate) fn get(&self, key: &str) -> Option<&Slot> {
        self.current.get(key).or_else(|| self.old_deletes.get(key))
    }

    /// Returns the copy of a key's name that all indexes share.
    pub(crate) fn name(&self, key: &str) -> Arc<str> {
        self.get(key).map_or_else(|| key.into(), |slot| slot.name().clone())
    }

    /// Stores a slot, which inherits the key's digest.
    pub(crate) fn insert(&mut self, slot: &Slot) -> Option<Slot> {
        let old = if slot.is_old_delete() {
            self.old_deletes.replace(slot.clone()).or_else(|| self.current.take(slot))
        } else {
            self.current.replace(slot.clone()).or_else(|| self.old_deletes.take(slot))
        };
        match &old {
            Some(old) => {
                self.count(old, Total::minus);
                slot.set_digest(old.digest());
            }
            None => slot.set_digest(self.other_digests.remove(slot.name()).unwrap_or(0)),
        }
        self.count(slot, Total::plus);
        old
    }

    /// Removes a key's slot. Its digest stays until it is [replaced](Self::replace_digest).
    pub(crate) fn remove(&mut self, key: &str) -> Option<Slot> {
        let old = self.current.take(key).or_else(|| self.old_deletes.take(key))?;
        self.count(&old, Total::minus);
        self.replace_digest(old.name(), None, old.digest());
        Some(old)
    }

    /// Returns the digest that was last computed for a key, or 0 if it has none.
    pub(crate) fn digest(&self, key: &str) -> u64 {
        self.get(key).map_or_else(|| self.other_digests.get(key).copied().unwrap_or(0), Slot::digest)
    }

    /// Sets a key's [digest](Self::digest), and returns the earlier one. `slot` is the key's current slot.
    pub(crate) fn replace_digest(&mut self, key: &Arc<str>, slot: Option<&Slot>, digest: u64) -> u64 {
        let Some(slot) = slot else {
            let old = match digest {
                0 => self.other_digests.remove(key),
                _ => self.other_digests.insert(key.clone(), digest),
            };
            return old.unwrap_or(0);
        };
        let old = slot.digest();
        slot.set_digest(digest);
        self.count(slot, |total, new| total.plus(new).minus(Total::of_key(old)));
        old
    }

    pub(crate) fn clear_digests(&mut self) {
        self.iter().for_each(|(_, slot)| slot.set_digest(0));
        self.other_digests.clear();
        self.totals.values_mut().for_each(|total| total.sum = 0);
    }

    /// Combines the total of a key's registration with that of the key.
    fn count(&mut self, slot: &Slot, combine: impl FnOnce(Total, Total) -> Total) {
        if let Some(scope) = &slot.route().scope {
            let total = self.totals.entry(scope.clone()).or_default();
            *total = combine(*total, Total::of_key(slot.digest()));
        }
    }

    /// Returns the total of a scope's slots. Visits them only if the scope is a part of a registration.
    pub(crate) fn total(&self, scope: &Scope) -> Total {
        if self.totals.keys().any(|registered| **registered != *scope && registered.includes(scope)) {
            let keys = self.in_scope(scope, "").map(|(_, slot)| Total::of_key(slot.digest()));
            return keys.fold(Total::default(), Total::plus);
        }
        let parts = self.totals.iter().filter(|(registered, _)| scope.includes(registered));
        parts.map(|(_, total)| *total).fold(Total::default(), Total::plus)
    }

    /// Iterates over the keys with this prefix, except old deletes.
    pub(super) fn under<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a Slot> {
        let slots = self.current.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        slots.take_while(move |slot| slot.name().starts_with(prefix))
    }

    /// Iterates over the keys with this prefix that are not deleted.
    pub(crate) fn live_under<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a Arc<str>, &'a Slot)> {
        self.under(prefix).filter(|slot| !slot.liveness().deleted).map(|slot| (slot.name(), slot))
    }

    /// Iterates in order over the keys of `scope` that follow `after`.
    pub(crate) fn in_scope<'a>(
        &'a self,
        scope: &'a Scope,
        after: &'a str,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a Slot)> {
        self.starting_at(scope.start_after(after))
            .take_while(|(key, _)| key.starts_with(&scope.name))
            .filter(|(key, slot)| scope.contains(key, &slot.route().id))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Slot)> {
        self.starting_at(Bound::Unbounded)
    }

    pub(crate) fn starting_at<'a>(&'a self, start: Bound<&'a str>) -> impl Iterator<Item = (&'a Arc<str>, &'a Slot)> {
        let mut current = self.current.range::<str, _>((start, Bound::Unbounded)).peekable();
        let mut old_deletes = self.old_deletes.range::<str, _>((start, Bound::Unbounded)).peekable();
        std::iter::from_fn(move || {
            let next = current.peek().copied();
            let slot = old_deletes.next_if(|old| next.is_none_or(|next| *old < next)).or_else(|| current.next())?;
            Some((slot.name(), slot))
        })
    }
}
