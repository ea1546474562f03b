//! A maintained copy of a map without its tombstones.
//!
//! Every reader and writer of a stored value gets it without tombstones. With this copy, that takes constant time, and
//! the writer's changes can be found without visiting the tombstones that it lacks.

use std::sync::Arc;

use super::{DigestMap, MAX_UNLISTED, MapEntry};
use crate::shared_map::Change;

/// An entry from which the tombstones were removed.
pub struct Stripped<V> {
    /// The rest of the entry, unless it was a tombstone as a whole.
    pub rest: Option<V>,
    /// The number of tombstones that it had.
    pub tombstones: usize,
}

/// The copy, which shares its entries with the map.
pub(super) struct Live<V> {
    map: DigestMap<V>,
    /// The number of tombstones that it omits.
    omitted: usize,
}

impl<V> Clone for Live<V> {
    fn clone(&self) -> Self {
        Self { map: self.map.clone(), omitted: self.omitted }
    }
}

impl<V: MapEntry> DigestMap<V> {
    /// Prepares a value that may be stored, so that its clones remove their tombstones in constant time.
    pub(crate) fn prepare_for_readers(&mut self) {
        if self.live.is_some() || self.len() <= MAX_UNLISTED || self.tombstones().len() == 0 {
            return;
        }

        let mut live = Live { map: self.clone(), omitted: 0 };
        let mut gone = Vec::new();
        for (key, entry) in self.tombstones().filter_map(|(key, ())| self.entries.get_entry(key)) {
            let stripped = entry.stripped();
            live.omitted += stripped.tombstones;
            match stripped.rest {
                Some(rest) => _ = live.map.insert(key.clone(), rest),
                None => gone.push(key.clone()),
            }
        }
        live.map.remove_all(&gone);
        // The copy may be too small to have a list, and grow later.
        let _ = live.map.tombstones();
        self.live = Some(Arc::new(live));
    }

    /// Removes all tombstones and returns their number, if the map was [prepared](Self::prepare_for_readers).
    pub(crate) fn strip_prepared(&mut self) -> Option<usize> {
        let live = self.live.take()?;
        *self = live.map.clone();
        Some(live.omitted)
    }

    /// Like [`changes_since`](Self::changes_since), for a map that a writer has derived from `base`. It may skip the
    /// entries that only lack their tombstones, and may include unchanged ones.
    pub(crate) fn edits_of<'a>(&'a self, base: &'a Self) -> impl Iterator<Item = Change<'a, Arc<str>, Arc<V>>> {
        let live = base.live.as_ref().filter(|_| self.tombstone_count() * 2 <= base.tombstone_count());
        let changes = self.changes_since(live.map_or(base, |live| &live.map));
        changes.map(move |change| match live {
            Some(_) => Change { before: base.get_shared(change.key), ..change },
            None => change,
        })
    }

    /// Updates the copy after `old` was replaced or removed, or a new entry was inserted.
    pub(super) fn update_live(&mut self, key: &str, old: Option<&V>) {
        if self.tombstone_count() == 0 {
            self.live = None;
        }
        let Some(live) = self.live.as_mut().map(Arc::make_mut) else { return };
        if let Some(old) = old.filter(|old| old.is_tombstone()) {
            live.omitted = live.omitted.saturating_sub(old.stripped().tombstones);
        }

        let remaining = self.entries.get_entry(key).and_then(|(key, entry)| {
            if !entry.is_tombstone() {
                return Some((key.clone(), entry.clone()));
            }
            let stripped = entry.stripped();
            live.omitted += stripped.tombstones;
            Some((key.clone(), Arc::new(stripped.rest?)))
        });
        match remaining {
            Some((key, entry)) => live.map.insert(key, entry),
            None => live.map.remove(key),
        };
    }
}
