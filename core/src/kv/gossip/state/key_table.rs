//! The stored keys. Old deletes have a map of their own, so that they do not slow down the lookup of other keys.

use std::borrow::Borrow;
use std::collections::{BTreeMap, btree_map};
use std::iter::Peekable;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use super::slot::Slot;

/// An ordered map of all keys. Its methods behave like those of [`BTreeMap`].
#[derive(Default)]
pub(crate) struct KeyTable {
    current: BTreeMap<Arc<str>, Slot>,
    old_deletes: BTreeMap<Arc<str>, Slot>,
}

impl KeyTable {
    pub(crate) fn len(&self) -> usize {
        self.current.len() + self.old_deletes.len()
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Slot> {
        self.get_key_value(key).map(|(_, slot)| slot)
    }

    pub(crate) fn get_key_value(&self, key: &str) -> Option<(&Arc<str>, &Slot)> {
        self.current.get_key_value(key).or_else(|| self.old_deletes.get_key_value(key))
    }

    /// Returns the copy of a key's name that all indexes share.
    pub(crate) fn name(&self, key: &str) -> Arc<str> {
        self.get_key_value(key).map_or_else(|| key.into(), |(name, _)| name.clone())
    }

    pub(crate) fn get_mut(&mut self, key: &str) -> Option<&mut Slot> {
        self.current.get_mut(key).or_else(|| self.old_deletes.get_mut(key))
    }

    pub(crate) fn insert(&mut self, key: &Arc<str>, slot: Slot) -> Option<Slot> {
        if slot.is_old_delete() {
            self.old_deletes.insert(key.clone(), slot).or_else(|| self.current.remove(key))
        } else {
            self.current.insert(key.clone(), slot).or_else(|| self.old_deletes.remove(key))
        }
    }

    pub(crate) fn remove_entry(&mut self, key: &str) -> Option<(Arc<str>, Slot)> {
        self.current.remove_entry(key).or_else(|| self.old_deletes.remove_entry(key))
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &Arc<str>> {
        self.iter().map(|(key, _)| key)
    }

    /// Iterates over the keys with this prefix that are not deleted.
    pub(crate) fn live_under<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a Arc<str>, &'a Slot)> {
        let keys = self.current.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        keys.take_while(move |(key, _)| key.starts_with(prefix)).filter(|(_, slot)| !slot.liveness().deleted)
    }

    pub(crate) fn iter(&self) -> Range<'_> {
        self.range::<str, _>(..)
    }

    pub(crate) fn range<K: Ord + ?Sized, R: RangeBounds<K> + Clone>(&self, range: R) -> Range<'_>
    where
        Arc<str>: Borrow<K>,
    {
        Range {
            current: self.current.range(range.clone()).peekable(),
            old_deletes: self.old_deletes.range(range).peekable(),
        }
    }
}

/// An iterator over both maps, in key order.
#[derive(Clone)]
pub(crate) struct Range<'a> {
    current: Peekable<btree_map::Range<'a, Arc<str>, Slot>>,
    old_deletes: Peekable<btree_map::Range<'a, Arc<str>, Slot>>,
}

impl<'a> Iterator for Range<'a> {
    type Item = (&'a Arc<str>, &'a Slot);

    fn next(&mut self) -> Option<Self::Item> {
        let next = self.current.peek().map(|(key, _)| *key);
        self.old_deletes.next_if(|(key, _)| next.is_none_or(|next| *key < next)).or_else(|| self.current.next())
    }
}
