//! The two simulated stores: a central store with compare-and-swap, and a gossip store with one replica per node.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::map::Map;

/// Older values of a key that are kept for stale answers.
const MAX_HISTORY: usize = 5;

/// A central store: Consul or etcd.
#[derive(Default)]
pub(crate) struct Consul {
    pub(crate) up: bool,
    pub(crate) keys: BTreeMap<Arc<str>, Map>,
    index: BTreeMap<Arc<str>, u64>,
    next: u64,
    /// Older values, for stale answers to watches; the newest last.
    pub(crate) history: BTreeMap<Arc<str>, Vec<Map>>,
    /// How often the store has been restored from a snapshot.
    pub(crate) restored: u64,
}

/// A snapshot of a central store.
pub(crate) struct Snapshot {
    keys: BTreeMap<Arc<str>, Map>,
    index: BTreeMap<Arc<str>, u64>,
    next: u64,
}

impl Consul {
    pub(crate) fn new() -> Self {
        Self { up: true, ..Self::default() }
    }

    pub(crate) fn index(&self, key: &str) -> u64 {
        self.index.get(key).copied().unwrap_or(0)
    }

    /// The index of the latest write.
    pub(crate) const fn latest(&self) -> u64 {
        self.next
    }

    pub(crate) fn put(&mut self, key: &Arc<str>, value: Map) {
        self.next += 1;
        self.index.insert(key.clone(), self.next);
        let history = self.history.entry(key.clone()).or_default();
        if history.len() == MAX_HISTORY {
            history.remove(0);
        }
        history.push(value.clone());
        self.keys.insert(key.clone(), value);
    }

    pub(crate) fn delete(&mut self, key: &str) -> bool {
        self.index.remove(key);
        self.history.remove(key);
        self.keys.remove(key).is_some()
    }

    pub(crate) fn snapshot(&self) -> Snapshot {
        Snapshot { keys: self.keys.clone(), index: self.index.clone(), next: self.next }
    }

    /// Restores older content with lower indexes. With `reset`, indexes restart, as in a cluster built from a backup.
    pub(crate) fn restore(&mut self, snapshot: Snapshot, reset: bool) {
        self.history = snapshot.keys.iter().map(|(key, value)| (key.clone(), vec![value.clone()])).collect();
        self.keys = snapshot.keys;
        (self.index, self.next) = (snapshot.index, snapshot.next);
        if reset {
            self.index.values_mut().zip(1..).for_each(|(index, low)| *index = low);
            self.next = self.index.len() as u64;
        }
        self.restored += 1;
    }
}

/// One node's replica of the gossip store.
#[derive(Default)]
pub(crate) struct Replica {
    /// Whether the replica fails requests from its own node (for "secondary down").
    pub(crate) down: bool,
    /// Whether the replica is cut off from all peers.
    pub(crate) cut: bool,
    /// The network partition. The replica exchanges gossip only within it.
    pub(crate) part: usize,
    pub(crate) keys: BTreeMap<Arc<str>, Map>,
    deleted: BTreeMap<Arc<str>, u64>,
}

impl Replica {
    /// Merges `delta` and returns the change. Ignores entries older than the key's deletion.
    pub(crate) fn join(&mut self, key: &Arc<str>, delta: &Map) -> Option<Map> {
        let mut delta = delta.clone();
        if let Some(deleted) = self.deleted.get(key) {
            delta.entries().retain(|_, (stamp, _)| *stamp > *deleted);
        }
        if delta.0.is_empty() {
            return None;
        }
        self.keys.entry(key.clone()).or_default().merge(&delta)
    }

    pub(crate) fn delete(&mut self, key: &Arc<str>, at: u64) -> bool {
        let known = self.deleted.entry(key.clone()).or_default();
        if *known >= at {
            return false;
        }
        *known = at;
        if let Some(value) = self.keys.get_mut(key) {
            value.entries().retain(|_, (stamp, _)| *stamp > at);
            if value.0.is_empty() {
                self.keys.remove(key);
            }
        }
        true
    }

    pub(crate) fn deletions(&self) -> BTreeMap<Arc<str>, u64> {
        self.deleted.clone()
    }

    /// Discards the replica's contents when its process ends.
    pub(crate) fn forget(&mut self) {
        self.keys.clear();
        self.deleted.clear();
    }

    pub(crate) fn hears(&self, other: &Self) -> bool {
        !self.cut && !other.cut && self.part == other.part
    }
}
