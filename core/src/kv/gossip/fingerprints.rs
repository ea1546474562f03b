//! Fingerprints ("prints") of everything this node stores, for comparison with peers. See
//! [`wire::compact`](crate::wire::compact).
//!
//! Each ring entry has its own fingerprint, updated on every change. Any other value has a single fingerprint, which
//! requires encoding the value and is therefore computed only when a comparison needs it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use super::duplicates::DuplicateFilter;
use super::sketch::{FIRST_SYMBOLS, Sketch};
use super::state::Stored;
use crate::kv::codec::{Codec as _, KeyCodec};
use crate::kv::heartbeat_tracker::{FingerprintChanges, HeartbeatTracker};
use crate::kv::value::Value;
use crate::wire::compact::Beat;

/// Maximum number of outdated fingerprints remembered. Peers may still send or request them.
const MAX_OUTDATED: usize = 4096;

/// The key, or the entry of a key, that a fingerprint identifies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Source {
    pub(super) key: Arc<str>,
    pub(super) entry: Option<Arc<str>>,
}

/// See the [module](self).
pub(super) struct Fingerprints {
    /// The sum of all fingerprints. Equal on nodes with equal state.
    pub(super) sum: u64,
    pub(super) duplicates: DuplicateFilter,
    sketch: Sketch,
    sources: BTreeMap<u64, Source>,
    former: BTreeMap<u64, Source>,
    former_in_order: VecDeque<u64>,
    /// Each key's tracker of per-entry fingerprints, or `None` if its value has only one fingerprint.
    rolls: BTreeMap<Arc<str>, Option<Box<dyn HeartbeatTracker>>>,
    wholes: BTreeMap<Arc<str>, u64>,
    /// Keys whose fingerprint is out of date.
    changed: BTreeSet<Arc<str>>,
}

impl Default for Fingerprints {
    fn default() -> Self {
        Self {
            sum: 0,
            duplicates: DuplicateFilter::default(),
            sketch: Sketch::new(FIRST_SYMBOLS),
            sources: BTreeMap::new(),
            former: BTreeMap::new(),
            former_in_order: VecDeque::new(),
            rolls: BTreeMap::new(),
            wholes: BTreeMap::new(),
            changed: BTreeSet::new(),
        }
    }
}

impl Fingerprints {
    /// Returns the change as heartbeats, if it contains nothing else.
    pub(super) fn beats(&self, key: &str, change: &Value) -> Option<Vec<Beat>> {
        self.roll(key)?.beats(change)
    }

    pub(super) fn roll(&self, key: &str) -> Option<&dyn HeartbeatTracker> {
        self.rolls.get(key)?.as_deref()
    }

    /// Records that a key was written or deleted. Returns the fingerprints that became obsolete.
    pub(super) fn record_write(&mut self, key: &str, codec: &KeyCodec, value: &Value, deleted: bool) -> Vec<u64> {
        if !self.rolls.contains_key(key) {
            self.rolls.insert(key.into(), codec.roll(key));
        }
        let Some(Some(roll)) = self.rolls.get_mut(key) else {
            if deleted {
                self.changed.remove(key);
                self.whole(key, None);
            } else {
                self.changed.insert(key.into());
            }
            return Vec::new();
        };
        let empty = if deleted { codec.empty() } else { None };
        let FingerprintChanges { gone, new } = roll.update(empty.as_ref().unwrap_or(value));
        // The common case: a heartbeat changes no fingerprint.
        if gone.is_empty() && new.is_empty() {
            return Vec::new();
        }
        let key: Arc<str> = key.into();
        for (print, entry) in &gone {
            self.remove(*print, Source { key: key.clone(), entry: Some(entry.clone()) });
        }
        for (print, entry) in new {
            self.add(print, Source { key: key.clone(), entry: Some(entry) });
        }
        gone.into_iter().map(|(print, _)| print).collect()
    }

    /// Removes a purged key.
    pub(super) fn forget(&mut self, key: &str) {
        self.changed.remove(key);
        self.whole(key, None);
        self.rolls.remove(key);
    }

    /// Marks the fingerprint of a whole value as out of date.
    pub(super) fn invalidate(&mut self, key: &Arc<str>) {
        if self.wholes.contains_key(key) {
            self.changed.insert(key.clone());
        }
    }

    /// Removes and returns the next key whose fingerprint is out of date.
    pub(super) fn next_changed(&mut self) -> Option<Arc<str>> {
        self.changed.pop_first()
    }

    /// Sets or clears the fingerprint of a whole value.
    pub(super) fn whole(&mut self, key: &str, print: Option<u64>) {
        let old = match print {
            Some(print) => self.wholes.insert(key.into(), print),
            None => self.wholes.remove(key),
        };
        if old == print {
            return;
        }
        let source = || Source { key: key.into(), entry: None };
        if let Some(old) = old {
            self.remove(old, source());
        }
        if let Some(print) = print {
            self.add(print, source());
        }
    }

    fn add(&mut self, print: u64, source: Source) {
        self.former.remove(&print);
        if self.sources.insert(print, source).is_none() {
            self.sum = self.sum.wrapping_add(print);
            self.sketch.toggle(print, true);
        }
    }

    fn remove(&mut self, print: u64, source: Source) {
        if self.sources.remove(&print).is_none() {
            return;
        }
        self.duplicates.forget(print);
        self.sum = self.sum.wrapping_sub(print);
        self.sketch.toggle(print, false);
        if self.former.insert(print, source).is_none() {
            self.former_in_order.push_back(print);
        }
        while self.former_in_order.len() > MAX_OUTDATED {
            if let Some(oldest) = self.former_in_order.pop_front() {
                self.former.remove(&oldest);
            }
        }
    }

    /// Returns the key or entry that currently has this fingerprint.
    pub(super) fn source(&self, print: u64) -> Option<&Source> {
        self.sources.get(&print)
    }

    /// Returns the key or entry that had this fingerprint before it changed.
    pub(super) fn former(&self, print: u64) -> Option<&Source> {
        self.former.get(&print)
    }

    pub(super) fn len(&self) -> usize {
        self.sources.len()
    }

    /// Returns a sketch of all fingerprints with `symbols` symbols. The smallest sketch is kept up to date
    /// incrementally. Building a larger one visits every fingerprint.
    pub(super) fn sketch(&self, symbols: usize) -> Sketch {
        if symbols == FIRST_SYMBOLS {
            return self.sketch.clone();
        }
        let mut sketch = Sketch::new(symbols);
        self.sources.keys().for_each(|print| sketch.toggle(*print, true));
        sketch
    }

    /// Returns up to `count` entries whose heartbeats are most overdue.
    pub(super) fn stalest<'a>(
        &self,
        values: impl Fn(&str) -> Option<&'a Stored>,
        now_unix_secs: i64,
        count: usize,
    ) -> Vec<Beat> {
        let of = |(key, roll): (&Arc<str>, &Option<Box<dyn HeartbeatTracker>>)| {
            Some(roll.as_deref()?.stalest(&values(key)?.value, now_unix_secs, count))
        };
        self.rolls.iter().filter_map(of).flatten().take(count).collect()
    }
}
