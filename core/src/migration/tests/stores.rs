//! The two simulated stores: a central store with compare-and-swap, and a gossip store with one replica per node.
//!
//! Every migration test keeps its data in these. `world` and `mixed` add delays, packet loss and watches.

use std::collections::BTreeMap;
use std::ops::{Index, IndexMut};
use std::sync::Arc;

use super::map::Map;
use crate::clock::Now;
use crate::kv::{StoreError, StoreName, Value};
use crate::migration::values::Edit;
use crate::migration::{Record, Side, Task, TaskResult};

/// The contents of a store.
pub(crate) type Keys<V> = BTreeMap<Arc<str>, V>;

/// Runs a task that only reads. Panics on any other task.
pub(super) fn read<V: Clone>(keys: &Keys<V>, task: &Task, to_value: fn(V) -> Value) -> TaskResult {
    match task {
        Task::Get { key } => TaskResult::Value(keys.get(key).cloned().map(to_value)),
        Task::Exists { key } => TaskResult::Exists(keys.contains_key(key)),
        Task::List { prefix } => {
            TaskResult::Keys(keys.keys().filter(|key| key.starts_with(prefix)).map(ToString::to_string).collect())
        }
        other => panic!("this simulation expects no {other:?}"),
    }
}

/// Returns the error of a store that is down.
pub(super) fn unavailable(store: StoreName) -> StoreError {
    StoreError::Unavailable { store, reason: "down".into() }
}

/// A central store: Consul or etcd.
pub(crate) struct Central<V> {
    pub(crate) up: bool,
    pub(crate) keys: Keys<V>,
    index: Keys<u64>,
    next: u64,
    /// The recent values of each key, for stale responses. The current value is the last.
    pub(crate) history: Keys<Vec<V>>,
    max_history: usize,
    /// How often the store has been restored from a snapshot.
    pub(crate) restored: u64,
}

/// A snapshot of a central store.
#[derive(Default)]
pub(crate) struct Snapshot<V> {
    pub(super) keys: Keys<V>,
    index: Keys<u64>,
    next: u64,
}

impl<V: Clone> Central<V> {
    pub(crate) fn new(max_history: usize) -> Self {
        Self {
            up: true,
            keys: Keys::new(),
            index: Keys::new(),
            next: 0,
            history: Keys::new(),
            max_history,
            restored: 0,
        }
    }

    pub(crate) fn index(&self, key: &str) -> u64 {
        self.index.get(key).copied().unwrap_or(0)
    }

    /// Returns the recent values of a key before its current one, oldest first.
    pub(super) fn past(&self, key: &str) -> &[V] {
        self.history.get(key).and_then(|values| values.split_last()).map_or(&[], |(_, past)| past)
    }

    /// The index of the latest write.
    pub(crate) const fn latest(&self) -> u64 {
        self.next
    }

    pub(crate) fn put(&mut self, key: &Arc<str>, value: V) {
        self.next += 1;
        self.index.insert(key.clone(), self.next);
        let history = self.history.entry(key.clone()).or_default();
        if history.len() == self.max_history {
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

    pub(crate) fn snapshot(&self) -> Snapshot<V> {
        Snapshot { keys: self.keys.clone(), index: self.index.clone(), next: self.next }
    }

    /// Restores older content with lower indexes. With `reset`, indexes restart, as in a cluster built from a backup.
    pub(crate) fn restore(&mut self, snapshot: Snapshot<V>, reset: bool) {
        self.history = snapshot.keys.iter().map(|(key, value)| (key.clone(), vec![value.clone()])).collect();
        self.keys = snapshot.keys;
        self.index = snapshot.index;
        self.next = snapshot.next;
        if reset {
            self.index.values_mut().zip(1..).for_each(|(index, low)| *index = low);
            self.next = self.index.len() as u64;
        }
        self.restored += 1;
    }
}

/// One node's replica of the gossip store.
#[derive(Default)]
pub(crate) struct Replica<V> {
    /// Whether the replica fails requests from its own node (for "secondary down").
    pub(crate) down: bool,
    /// Whether the replica is cut off from all peers.
    pub(crate) cut: bool,
    /// The network partition. The replica exchanges gossip only within it.
    pub(crate) part: usize,
    pub(crate) keys: Keys<V>,
    /// The time of each key's latest deletion.
    pub(super) deleted: Keys<u64>,
}

impl Replica<Map> {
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
}

impl<V> Replica<V> {
    /// Discards the replica's contents when its process ends.
    pub(crate) fn forget(&mut self) {
        self.keys.clear();
        self.deleted.clear();
    }

    pub(crate) fn hears(&self, other: &Self) -> bool {
        !self.cut && !other.cut && self.part == other.part
    }
}

/// The contents of two stores that run every task at once, for tests that need no replication or compare-and-swap.
#[derive(Default)]
pub(super) struct Stores {
    pub(super) sides: [Keys<Value>; 2],
    /// The side, if any, that drops tombstones and keys without live entries.
    pub(super) drops_tombstones: Option<Side>,
}

impl Index<Side> for Stores {
    type Output = Keys<Value>;

    fn index(&self, side: Side) -> &Keys<Value> {
        &self.sides[side.index()]
    }
}

impl IndexMut<Side> for Stores {
    fn index_mut(&mut self, side: Side) -> &mut Keys<Value> {
        &mut self.sides[side.index()]
    }
}

impl Stores {
    pub(super) fn put(&mut self, side: Side, key: &str, value: &Value) {
        self[side].insert(key.into(), value.clone());
    }

    pub(super) fn answer(&mut self, side: Side, task: &Task, now: Now) -> TaskResult {
        let forgets = self.drops_tombstones == Some(side);
        let store = &mut self[side];
        match task {
            Task::List { .. } | Task::Get { .. } | Task::Exists { .. } => read(store, task, |value| value),
            Task::GetMany { .. } | Task::CopyMany { .. } => panic!("these stores read one key at a time"),
            Task::Merge { key, delta, .. } | Task::Resend { key, delta, .. } => {
                let before = store.get(key).cloned();
                let joined = match &before {
                    Some(value) => value.join(delta, now).unwrap().value,
                    None => delta.clone(),
                };
                let joined = if forgets { joined.without_tombstones(None).0 } else { joined };
                if !(forgets && joined.is_empty()) {
                    store.insert(key.clone(), joined);
                }
                before.map_or(TaskResult::Created, |before| TaskResult::Value(Some(before)))
            }
            Task::Restore { key, value } => {
                let there = store.get(key).map(|there| there.join(value, now).unwrap().value);
                store.insert(key.clone(), there.unwrap_or_else(|| value.clone()));
                TaskResult::Done
            }
            Task::Delete { key } => {
                store.remove(key);
                TaskResult::Done
            }
            Task::Overwrite { key, overwrite } => {
                match overwrite.edit(store.get(key), now) {
                    Edit::Merge(value) | Edit::Replace(Some(value)) => _ = store.insert(key.clone(), value),
                    Edit::Replace(None) => _ = store.remove(key),
                    Edit::Done | Edit::Outdated => {}
                }
                TaskResult::Done
            }
            Task::Remove { key, removal } => match removal.overwrite(None, now) {
                Some(overwrite) => self.answer(side, &Task::Overwrite { key: key.clone(), overwrite }, now),
                None => TaskResult::Done,
            },
            Task::Retract { key, retraction } => {
                match self[side].get(key).and_then(|copy| retraction.overwrite(self[side.other()].get(key), copy, now))
                {
                    Some(overwrite) => self.answer(side, &Task::Overwrite { key: key.clone(), overwrite }, now),
                    None => TaskResult::Done,
                }
            }
            Task::Record { key, update } => {
                let record = update.apply(store.get(key).and_then(Value::downcast_ref).unwrap_or(&Record::default()));
                TaskResult::Value(store.insert(key.clone(), Value::new(record)))
            }
        }
    }
}
