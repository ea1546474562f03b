//! How the cost of a migration grows with the number of keys.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::super::*;
use super::map::Map;
use super::rules::Harness;
use super::world::mirror;
use crate::kv::Value;
use crate::test_support::growth::assert_near_linear;

/// Delivers, reads, compares and sends all keys, deferring sends until no other work remains. Saves the durable state
/// after every input, as the actor does.
fn copied(size: usize) {
    let mut bench = Harness::new();
    let value = Map::one("name", 1, Some(1)).value();
    let stored: BTreeMap<Arc<str>, Value> =
        (0..size).map(|number| (format!("key/{number}").into(), value.clone())).collect();
    let mut there = BTreeMap::new();
    for (key, value) in &stored {
        bench.input(Input::Delivered { key: key.clone(), side: Side::A, value: Some(value.clone()) });
        let _ = bench.core.next_deadline();
    }
    bench.runtime(mirror(true));
    let mut reads = VecDeque::new();
    let mut writes = VecDeque::new();
    let mut most = 0;
    loop {
        for (id, side, task) in bench.tasks() {
            let queue = if matches!(task, Task::Merge { .. }) { &mut writes } else { &mut reads };
            queue.push_back((id, side, task));
        }
        let Some((id, side, task)) = reads.pop_front().or_else(|| writes.pop_front()) else { break };
        let held = if side == Side::A { &stored } else { &there };
        let result = match task {
            Task::List { prefix } => {
                let keys = held.keys().filter(|key| key.starts_with(&prefix));
                TaskResult::Keys(keys.map(ToString::to_string).collect())
            }
            Task::Get { key } => TaskResult::Value(held.get(&key).cloned()),
            Task::Merge { key, delta, .. } => {
                there.insert(key, delta);
                TaskResult::Done
            }
            Task::Exists { key } => TaskResult::Exists(held.contains_key(&key)),
            Task::Delete { .. } | Task::Restore { .. } => TaskResult::Done,
            other => panic!("rings need no {other:?}"),
        };
        let _kept = bench.core.durable();
        bench.task_done(id, Ok(result));
        let _ = bench.core.next_deadline();
        most = most.max(bench.core.outbox_len());
    }
    assert!(most >= size, "all keys were queued at once");
    let status = bench.core.status(bench.now);
    assert!(status.backfill.verified && status.outbox_len == 0, "{status:?}");
    assert_eq!(there.len(), size);
}

#[test]
fn migration_cost_is_near_linear_in_the_number_of_keys() {
    assert_near_linear("keys delivered, copied and verified", [250, 500, 1000], |size| Box::new(move || copied(size)));
}
