//! Tests each rule of the multi store in isolation by feeding inputs to a core and checking its outputs.

mod flips;
mod lifecycle;
mod unconfirmed;
mod writes;

use std::sync::Arc;
use std::time::Duration;

use super::super::*;
use super::map::Map;
use super::world::{millis, mirror, secs, to};
use crate::clock::Now;
use crate::kv::{StoreError, StoreName, Value};

/// A core with its clock and recorded outputs.
pub(super) struct Harness {
    pub(super) core: MultiCore,
    pub(super) now: Now,
    pub(super) out: Vec<Output>,
}

const ID: OpId = OpId(1);

pub(super) fn key() -> Arc<str> {
    "ring".into()
}

fn map(name: &str) -> Map {
    Map::one(name, 1, Some(1))
}

fn delta(name: &str) -> Value {
    map(name).value()
}

fn down(store: StoreName) -> StoreError {
    StoreError::Unavailable { store, reason: "down".into() }
}

impl Harness {
    pub(super) fn with(config: MultiConfig) -> Self {
        let now = Now::read();
        // Effectively disable the periodic comparison, which has its own tests.
        Self::comparing(MultiConfig { parity_period: Duration::from_secs(100_000), ..config }, now)
    }

    /// Creates a harness that keeps the configured parity comparison period.
    pub(super) fn comparing(config: MultiConfig, now: Now) -> Self {
        let mut bench = Self { core: MultiCore::new(config, now), now, out: Vec::new() };
        bench.collect();
        bench
    }

    pub(super) fn new() -> Self {
        Self::with(MultiConfig::default())
    }

    /// Creates a harness with `require_parity` off, which flips even without the mirror.
    pub(super) fn ungated() -> Self {
        Self::with(MultiConfig { require_parity: false, ..MultiConfig::default() })
    }

    /// Creates a harness whose mirror is on and whose backfill has completed without finding any keys.
    pub(super) fn dual() -> Self {
        let mut bench = Self::new();
        bench.runtime(mirror(true));
        let list = bench.tasks().pop().unwrap().0;
        bench.task_done(list, Ok(TaskResult::Keys(Vec::new())));
        bench.out.clear();
        bench
    }

    pub(super) fn collect(&mut self) {
        while let Some(output) = self.core.poll_output() {
            self.out.push(output);
        }
    }

    /// Clears the recorded outputs and resumes from the state that survives a crash of the actor.
    pub(super) fn restart_actor(&mut self) {
        self.core = MultiCore::resume(self.core.shared.config.clone(), self.core.durable(), self.now);
        self.out.clear();
        self.collect();
    }

    /// Clears the recorded outputs and handles `input`.
    pub(super) fn input(&mut self, input: Input) {
        self.out.clear();
        self.core.handle(self.now, input);
        self.collect();
    }

    pub(super) fn runtime(&mut self, runtime: RuntimeMulti) {
        self.input(Input::RuntimeLoaded(runtime));
    }

    /// Starts a flip that a guided migration has committed. The node's gates may have closed since.
    pub(super) fn commit_flip(&mut self, store: StoreName) {
        self.core.set_guided(true);
        self.runtime(to(store));
    }

    pub(super) fn task_done(&mut self, id: TaskId, result: Result<TaskResult, StoreError>) {
        self.input(Input::TaskDone { id, result });
    }

    pub(super) fn wait(&mut self, by: Duration) {
        self.now = self.now + by;
        self.input(Input::Tick);
    }

    pub(super) fn op(&mut self, kind: OpKind) {
        self.input(Input::Op { id: ID, key: key(), kind });
    }

    pub(super) fn done(&mut self, side: Side, result: Result<OpEffect, StoreError>) {
        self.input(Input::OpDone { id: ID, side, result });
    }

    pub(super) fn deliver(&mut self, side: Side, value: Value) {
        self.input(Input::Delivered { key: key(), side, value: Some(value) });
    }

    pub(super) fn tasks(&self) -> Vec<(TaskId, Side, Task)> {
        let task = |output: &Output| match output {
            Output::Task { id, side, task } => Some((*id, *side, task.clone())),
            _ => None,
        };
        self.out.iter().filter_map(task).collect()
    }

    /// Returns the ID, side and delta of the only task, which must be a join.
    fn join(&self) -> (TaskId, Side, Map) {
        match &self.tasks()[..] {
            [(id, side, Task::Merge { delta, .. })] => (*id, *side, Map::of(delta).clone()),
            other => panic!("expected exactly one join: {other:?}"),
        }
    }

    /// Returns whether the operation succeeded, or `None` if the core has not replied.
    fn reply(&self) -> Option<bool> {
        self.out.iter().find_map(|output| match output {
            Output::Reply { verdict, .. } => Some(matches!(verdict, OpOutcome::Done)),
            _ => None,
        })
    }

    fn runs_on(&self) -> Option<Side> {
        self.out.iter().find_map(|output| match output {
            Output::RunOp { side, .. } => Some(*side),
            _ => None,
        })
    }

    /// Returns the value that a reader gets when the primary holds `found`.
    pub(super) fn read(&mut self, found: Option<Value>) -> Option<Value> {
        let side = self.view().primary;
        self.core.read(self.now, &key(), side, found)
    }

    pub(super) fn view(&self) -> View {
        self.core.view()
    }

    pub(super) fn emitted(&self, wanted: impl Fn(&MigrationEvent) -> bool) -> bool {
        self.out.iter().any(|output| matches!(output, Output::Event(event) if wanted(event)))
    }
}
