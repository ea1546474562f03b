//! Two fake stores. A test fills them with values, and they then execute the store tasks that a core requests.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::super::*;
use super::rules::Harness;
use super::world::{mirror, secs};
use crate::clock::Now;
use crate::kv::Value;
use crate::migration::values::Edit;
use crate::ring::{Desc, Instance, InstanceState};

/// The contents of the two stores.
#[derive(Default)]
pub(super) struct Stores(
    pub(super) [BTreeMap<String, Value>; 2],
    /// The side, if any, that drops tombstones and keys without live entries.
    pub(super) Option<Side>,
);

/// A step limit that no terminating test reaches.
const MAX_STEPS: usize = 2_000;

impl Stores {
    pub(super) fn put(&mut self, side: Side, key: &str, value: &Value) {
        self.0[side.index()].insert(key.to_owned(), value.clone());
    }

    pub(super) fn answer(&mut self, side: Side, task: &Task, now: Now) -> TaskResult {
        let forgets = self.1 == Some(side);
        let store = &mut self.0[side.index()];
        match task {
            Task::List { prefix } => {
                TaskResult::Keys(store.keys().filter(|key| key.starts_with(prefix)).cloned().collect())
            }
            Task::Get { key } => TaskResult::Value(store.get(&**key).cloned()),
            Task::Exists { key } => TaskResult::Exists(store.contains_key(&**key)),
            Task::Join { key, delta } | Task::Resend { key, delta, .. } => {
                let before = store.get(&**key).cloned();
                let joined = match &before {
                    Some(value) => value.join(delta, now).unwrap().value,
                    None => delta.clone(),
                };
                let joined = if forgets { joined.without_tombstones(None).0 } else { joined };
                if !(forgets && joined.is_empty()) {
                    store.insert(key.to_string(), joined);
                }
                before.map_or(TaskResult::Created, |before| TaskResult::Value(Some(before)))
            }
            Task::Restore { key, value } => {
                let there = store.get(&**key).map(|there| there.join(value, now).unwrap().value);
                store.insert(key.to_string(), there.unwrap_or_else(|| value.clone()));
                TaskResult::Done
            }
            Task::Delete { key } => {
                store.remove(&**key);
                TaskResult::Done
            }
            Task::Overwrite { key, overwrite } => {
                match overwrite.edit(store.get(&**key), now) {
                    Edit::Join(value) | Edit::Replace(Some(value)) => _ = store.insert(key.to_string(), value),
                    Edit::Replace(None) => _ = store.remove(&**key),
                    Edit::Done | Edit::Outdated => {}
                }
                TaskResult::Done
            }
            Task::Record { key, update } => {
                let record =
                    update.apply(store.get(&**key).and_then(Value::downcast_ref).unwrap_or(&Record::default()));
                TaskResult::Value(store.insert(key.to_string(), Value::new(record)))
            }
        }
    }

    /// Completes tasks until none remain. Returns all outputs produced meanwhile.
    pub(super) fn work(&mut self, bench: &mut Harness) -> Vec<Output> {
        let mut said = std::mem::take(&mut bench.out);
        let mut tasks = said.iter().filter_map(task).collect::<Vec<_>>();
        let mut answered = 0;
        while let Some((id, side, task_of)) = tasks.pop() {
            answered += 1;
            assert!(answered < MAX_STEPS, "too many tasks: {task_of:?}");
            let answer = self.answer(side, &task_of, bench.now);
            bench.task_done(id, Ok(answer));
            tasks.extend(bench.out.iter().filter_map(task));
            said.append(&mut bench.out);
        }
        said
    }
}

pub(super) fn task(output: &Output) -> Option<(TaskId, Side, Task)> {
    match output {
        Output::Task { id, side, task } => Some((*id, *side, task.clone())),
        _ => None,
    }
}

pub(super) fn ring(ids: &[&str], now: Now) -> Value {
    let instance = |id: &&str| {
        let token = u32::from(id.as_bytes()[0]) << 24;
        let one = Instance {
            timestamp: now.unix_secs() - 60,
            state: InstanceState::Active,
            tokens: [token].into(),
            ..Instance::default()
        };
        (Arc::from(*id), one)
    };
    Value::new(Desc { instances: ids.iter().map(instance).collect(), ..Desc::default() })
}

pub(super) fn report(said: &[Output]) -> Arc<ParityReport> {
    said.iter()
        .find_map(|output| match output {
            Output::Parity { result: Ok(report), .. } => Some(report.clone()),
            _ => None,
        })
        .expect("a parity report")
}

pub(super) fn closed(bench: &Harness) -> Vec<Cow<'static, str>> {
    bench.core.gates(bench.now).into_iter().filter(|gate| !gate.open).map(|gate| gate.name).collect()
}

/// Sets up a node with the mirror on. The primary holds a ring of three instances, which the node has already seen and
/// copied to the secondary.
pub(super) fn mirroring(require_parity: bool) -> (Harness, Stores) {
    let mut bench = Harness::comparing(MultiConfig { require_parity, ..MultiConfig::default() }, Now::read());
    let mut stores = Stores::default();
    let value = ring(&["a", "k", "x"], bench.now);
    stores.put(Side::A, "ring", &value);
    bench.input(Input::Delivered { key: "ring".into(), side: Side::A, value: Some(value) });
    bench.input(Input::Members(super::evidence::mirroring_peers(["a", "k", "x"])));
    bench.runtime(mirror(true));
    stores.work(&mut bench);
    (bench, stores)
}

/// Runs a comparison, including the period in which differing values are rechecked.
pub(super) fn compare_until_settled(bench: &mut Harness, stores: &mut Stores) {
    for _ in 0..5 {
        bench.wait(secs(5));
        stores.work(bench);
    }
}
