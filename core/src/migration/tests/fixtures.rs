//! Fixtures for tests that run one core against [`Stores`].

use std::borrow::Cow;
use std::sync::Arc;

use super::super::*;
use super::rules::Harness;
use super::stores::Stores;
use super::world::{mirror, secs, to};
use crate::clock::Now;
use crate::kv::{StoreName, Value};
use crate::ring::{Desc, Instance, InstanceState};

/// A step limit that no terminating test reaches.
const MAX_STEPS: usize = 2_000;

impl Stores {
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
pub(super) fn mirroring() -> (Harness, Stores) {
    let mut bench = Harness::comparing(MultiConfig::default(), Now::read());
    let mut stores = Stores::default();
    let value = ring(&["a", "k", "x"], bench.now);
    stores.put(Side::A, "ring", &value);
    bench.input(Input::Delivered { key: "ring".into(), side: Side::A, value: Some(value) });
    bench.input(Input::Members(super::evidence::mirroring_peers(["a", "k", "x"])));
    bench.runtime(mirror(true));
    stores.work(&mut bench);
    (bench, stores)
}

/// Like [`mirroring`], after the node's flip.
pub(super) fn flipped() -> (Harness, Stores) {
    let (mut bench, mut stores) = mirroring();
    bench.runtime(to(StoreName::MEMBERLIST));
    stores.work(&mut bench);
    assert_eq!(bench.view().primary, Side::B);
    (bench, stores)
}

/// Runs a comparison, including the period in which differing values are rechecked.
pub(super) fn compare_until_settled(bench: &mut Harness, stores: &mut Stores) {
    for _ in 0..5 {
        bench.wait(secs(5));
        stores.work(bench);
    }
}
