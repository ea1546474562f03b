//! Digests of everything this node stores, for comparison with peers. See
//! [`wire::compact`](crate::wire::compact).
//!
//! Each ring entry has its own digest, updated on every change. Any other value has a
//! [single digest](super::key_digest), which is computed only when a comparison needs it. The [`KeyTable`] holds that
//! digest, and this module finds the key for a digest.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use super::entry_digests::EntrySum;
use super::sketch::{FIRST_SYMBOLS, Sketch};
use crate::kv::codec::{Codec as _, KeyCodec};
use crate::kv::gossip::spread::duplicates::DuplicateFilter;
use crate::kv::gossip::state::key_table::KeyTable;
use crate::kv::gossip::state::stored::Stored;
use crate::kv::heartbeat_tracker::{DigestChanges, HeartbeatTracker};
use crate::kv::value::Value;
use crate::wire::compact::Beat;

/// Number of outdated digests remembered for each current one, within the two bounds below. Peers may still send or
/// request them.
const OUTDATED_PER_DIGEST: usize = 4;
const MIN_OUTDATED: usize = 256;
const MAX_OUTDATED: usize = 4096;

/// The key, or the entry of a key, that a digest identifies.
pub(crate) enum Source {
    Key(Arc<str>),
    /// Boxed, so that the index stays small for keys.
    Entry(Box<EntryName>),
}

pub(crate) struct EntryName {
    key: Arc<str>,
    entry: Arc<str>,
}

impl Source {
    pub(crate) fn key(&self) -> &Arc<str> {
        match self {
            Self::Key(key) => key,
            Self::Entry(name) => &name.key,
        }
    }

    pub(crate) fn entry(&self) -> Option<&Arc<str>> {
        match self {
            Self::Key(_) => None,
            Self::Entry(name) => Some(&name.entry),
        }
    }
}

/// See the [module](self).
pub(crate) struct Digests {
    /// The sum of all digests. Equal on nodes with equal state.
    pub(crate) sum: u64,
    pub(crate) duplicates: DuplicateFilter,
    /// The sums of the large maps, as of their last digests.
    pub(crate) entry_sums: BTreeMap<Arc<str>, EntrySum>,
    sketch: Sketch,
    sources: BTreeMap<u64, Source>,
    former: BTreeMap<u64, Source>,
    former_in_order: VecDeque<u64>,
    /// The trackers of the keys that have a digest for each entry.
    rolls: BTreeMap<Arc<str>, Box<dyn HeartbeatTracker>>,
    /// Keys whose digest is out of date.
    changed: BTreeSet<Arc<str>>,
}

impl Default for Digests {
    fn default() -> Self {
        Self {
            sum: 0,
            duplicates: DuplicateFilter::default(),
            entry_sums: BTreeMap::new(),
            sketch: Sketch::new(FIRST_SYMBOLS),
            sources: BTreeMap::new(),
            former: BTreeMap::new(),
            former_in_order: VecDeque::new(),
            rolls: BTreeMap::new(),
            changed: BTreeSet::new(),
        }
    }
}

impl Digests {
    /// Returns the change as heartbeats, if it contains nothing else.
    pub(crate) fn beats(&self, key: &str, change: &Value) -> Option<Vec<Beat>> {
        self.roll(key)?.beats(change)
    }

    pub(crate) fn roll(&self, key: &str) -> Option<&dyn HeartbeatTracker> {
        self.rolls.get(key).map(Box::as_ref)
    }

    /// Records that a key was written or deleted. Returns the digests that became obsolete.
    pub(crate) fn record_write(&mut self, key: &Arc<str>, codec: &KeyCodec, value: &Value, deleted: bool) -> Vec<u64> {
        if !self.rolls.contains_key(key) {
            self.rolls.extend(codec.roll(key).map(|roll| (key.clone(), roll)));
        }
        let Some(roll) = self.rolls.get_mut(key) else {
            self.changed.insert(key.clone());
            return Vec::new();
        };
        let empty = if deleted { codec.empty() } else { None };
        let DigestChanges { gone, new } = roll.update(empty.as_ref().unwrap_or(value));
        // The common case: a heartbeat changes no digest.
        if gone.is_empty() && new.is_empty() {
            return Vec::new();
        }
        for (digest, _) in &gone {
            self.remove(*digest);
        }
        for (digest, entry) in new {
            self.add(digest, Source::Entry(Box::new(EntryName { key: key.clone(), entry })));
        }
        gone.into_iter().map(|(digest, _)| digest).collect()
    }

    /// Records merged heartbeats, so that their repetitions are skipped.
    pub(crate) fn record_beats(&mut self, beats: &[Beat]) {
        for beat in beats {
            self.duplicates.record(*beat, self.sources.len());
        }
    }

    /// Stops following a purged key.
    pub(crate) fn forget(&mut self, key: &str) {
        self.changed.remove(key);
        self.rolls.remove(key);
    }

    /// Marks a key's digest as out of date, unless it has one for each entry.
    pub(crate) fn mark_changed(&mut self, key: &Arc<str>) {
        if !self.rolls.contains_key(key) {
            self.changed.insert(key.clone());
        }
    }

    /// Removes and returns the next key whose digest is out of date.
    pub(crate) fn next_changed(&mut self) -> Option<Arc<str>> {
        self.changed.pop_first()
    }

    /// Moves a key from its `old` digest to a new one. 0 stands for no digest.
    pub(crate) fn reindex(&mut self, key: &Arc<str>, old: u64, digest: u64) {
        if old == digest {
            return;
        }
        if old != 0 {
            self.remove(old);
        }
        if digest != 0 {
            self.add(digest, Source::Key(key.clone()));
        }
    }

    fn add(&mut self, digest: u64, source: Source) {
        self.former.remove(&digest);
        if self.sources.insert(digest, source).is_none() {
            self.sum = self.sum.wrapping_add(digest);
            self.sketch.toggle(digest, true);
        }
    }

    fn remove(&mut self, digest: u64) {
        let Some(source) = self.sources.remove(&digest) else { return };
        self.duplicates.forget(digest);
        self.sum = self.sum.wrapping_sub(digest);
        self.sketch.toggle(digest, false);
        if self.former.insert(digest, source).is_none() {
            self.former_in_order.push_back(digest);
        }
        let limit = (OUTDATED_PER_DIGEST * self.sources.len()).clamp(MIN_OUTDATED, MAX_OUTDATED);
        while self.former_in_order.len() > limit {
            if let Some(oldest) = self.former_in_order.pop_front() {
                self.former.remove(&oldest);
            }
        }
    }

    /// Returns the digest of a whole value, unless it is out of date.
    pub(crate) fn current(&self, table: &KeyTable, key: &str) -> Option<u64> {
        Some(table.digest(key)).filter(|digest| *digest != 0 && !self.changed.contains(key))
    }

    /// Iterates over the keys with this prefix whose digest is out of date.
    pub(crate) fn changed_under<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a Arc<str>> {
        let keys = self.changed.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        keys.take_while(move |key| key.starts_with(prefix))
    }

    /// Returns the key or entry that currently has this digest.
    pub(crate) fn source(&self, digest: u64) -> Option<&Source> {
        self.sources.get(&digest)
    }

    /// Returns the key or entry that had this digest before it changed.
    pub(crate) fn former(&self, digest: u64) -> Option<&Source> {
        self.former.get(&digest)
    }

    pub(crate) fn len(&self) -> usize {
        self.sources.len()
    }

    /// Returns a sketch of all digests with `symbols` symbols. The smallest sketch is kept up to date
    /// incrementally. Building a larger one visits every digest.
    pub(crate) fn sketch(&self, symbols: usize) -> Sketch {
        if symbols == FIRST_SYMBOLS {
            return self.sketch.clone();
        }
        let mut sketch = Sketch::new(symbols);
        self.sources.keys().for_each(|digest| sketch.toggle(*digest, true));
        sketch
    }

    /// Returns up to `count` entries whose heartbeats are most overdue.
    pub(crate) fn stalest<'a>(
        &self,
        values: impl Fn(&str) -> Option<&'a Stored>,
        now_unix_secs: i64,
        count: usize,
    ) -> Vec<Beat> {
        let of_keys =
            self.rolls.iter().filter_map(|(key, roll)| Some(roll.stalest(&values(key)?.value, now_unix_secs, count)));
        of_keys.flatten().take(count).collect()
    }
}
