//! Executes the cores' background store tasks. Also simulates the bug in which the mirror overwrites instead of
//! merging.

use std::sync::Arc;

use rand::RngExt as _;

use super::{Fault, Input, Map, Side, SimEvent, Task, TaskId, TaskResult, World, millis, read, secs, unavailable};
use crate::kv::{Mergeable as _, StoreError, Value};

impl World {
    pub(super) fn exec(&mut self, node: usize, life: u64, id: TaskId, side: Side, task: Task) {
        if self.nodes[node].life != life && self.rng.random_bool(0.5) {
            // The requesting actor is gone, although its request may already have been sent.
            return;
        }
        if !self.nodes[node].alive && side == Side::B {
            return;
        }
        if side == Side::B && !self.nodes[node].joined && matches!(task, Task::List { .. } | Task::Get { .. }) {
            // Postpone the task until the node's first attempt to join the gossip cluster is over.
            return self.push(millis(10), SimEvent::Exec { node, life, id, side, task });
        }
        let down = match side {
            Side::A => !self.consul.up,
            Side::B => self.nodes[node].replica.down,
        };
        let store = self.kind(node, side);
        let mut after = millis(self.rng.random_range(1..10));
        let mut result = if down { Err(unavailable(store)) } else { Ok(self.perform(node, side, task)) };
        if down {
            self.tally.fault("refused by a store that is down");
        }
        if side == Side::A && self.rng.random_range(0..1000) < self.late_permille {
            // The operation was applied, but its response arrives after the timeout.
            self.tally.fault("late answer");
            after = secs(2);
            result = Err(StoreError::Timeout { store, after });
        }
        self.push(after, SimEvent::In(node, life, Input::TaskDone { id, result }));
    }

    fn perform(&mut self, node: usize, side: Side, task: Task) -> TaskResult {
        match task {
            Task::Restore { key, value } => {
                assert_eq!(side, Side::B, "a durable store is never restored into");
                self.tally.fault("key restored into gossip");
                self.join_replica(node, &key, Map::of(&value));
                TaskResult::Done
            }
            Task::Delete { key } => {
                match side {
                    Side::A => self.delete_in_consul(&key),
                    Side::B => self.delete_in_gossip(node, &key),
                }
                TaskResult::Done
            }
            Task::Merge { key, delta, .. } => {
                self.mirror_write(node, side, &key, Map::of(&delta));
                TaskResult::Done
            }
            other => read(self.contents(node, side), &other, Value::new),
        }
    }

    fn mirror_write(&mut self, node: usize, side: Side, key: &Arc<str>, delta: &Map) {
        if self.fault == Fault::BlindOverwrite {
            // Overwrite the stored value with this node's view of the whole value.
            let mut whole = self.nodes[node].seen.get(key).cloned().unwrap_or_default();
            whole.merge(delta);
            match side {
                Side::A => self.write_consul(key, whole),
                Side::B => self.overwrite_replica(node, key, &whole),
            }
            return;
        }
        match side {
            Side::B => self.join_replica(node, key, delta),
            Side::A => {
                let mut value = self.consul.keys.get(key).cloned().unwrap_or_default();
                if value.merge(delta).is_some() {
                    self.write_consul(key, value);
                }
            }
        }
    }

    /// Emulates memberlist's compare-and-swap: entries missing from `whole` become tombstones with the current time.
    pub(super) fn overwrite_replica(&mut self, n: usize, key: &Arc<str>, whole: &Map) {
        let there = self.raw(n, Side::B, key);
        if let Some(mut change) = whole.delta(there.as_ref(), self.now_of(n)) {
            // Older entries in the new value lose to the stored ones.
            if let Some(there) = &there {
                change.entries().retain(|name, entry| !there.has(name, entry));
            }
            self.join_replica(n, key, &change);
        }
    }
}
