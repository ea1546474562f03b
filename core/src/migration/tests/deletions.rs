//! Keys deleted during a migration stay deleted, even though neither store keeps tombstones for keys.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::super::*;
use super::map::Map;
use super::rules::Harness;
use super::stores::{Stores, unavailable};
use super::world::{millis, mirror, secs, to};
use crate::clock::Now;
use crate::kv::{StoreError, StoreName};
use crate::test_support::seeds::{assert_total, seeds};

const NODES: usize = 4;

/// The number of keys. Some are written and kept, others written and deleted.
const KEYS: usize = 12;

enum SimEvent {
    Input(usize, Input),
    Tick(usize),
    Task(usize, TaskId, Side, Task),
    Run(usize, OpId, Side),
    Do(Box<dyn FnOnce(&mut Simulation)>),
}

/// An operation requested on a key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum UserOp {
    Put,
    Delete,
}

/// Nodes with two central stores, etcd and Consul, neither of which remembers deletions.
struct Simulation {
    rng: SmallRng,
    start: Now,
    at: Duration,
    queue: BTreeMap<(Duration, u64), SimEvent>,
    order: u64,
    cores: Vec<MultiCore>,
    ticks: Vec<Option<Duration>>,
    stores: Stores,
    up: [bool; 2],
    ops: BTreeMap<OpId, (usize, Arc<str>, UserOp)>,
    unanswered: BTreeSet<OpId>,
    /// Deletions that were applied but whose response was lost. Their callers do not retry.
    lost: BTreeSet<OpId>,
    /// Injects the bug under test: queued writes are applied even if the key no longer exists.
    creates: bool,
    left: usize,
}

impl Simulation {
    fn new(seed: u64, creates: bool) -> Self {
        let start = Now::read();
        let config = |n| MultiConfig {
            primary: StoreName::CONSUL,
            secondary: StoreName::ETCD,
            mirror_enabled: true,
            seed: seed.wrapping_add(n),
            ..MultiConfig::default()
        };
        let mut moves = Self {
            rng: SmallRng::seed_from_u64(seed),
            start,
            at: Duration::ZERO,
            queue: BTreeMap::new(),
            order: 0,
            cores: (0..NODES as u64).map(|n| MultiCore::new(config(n), start)).collect(),
            ticks: vec![None; NODES],
            stores: Stores::default(),
            up: [true, true],
            ops: BTreeMap::new(),
            unanswered: BTreeSet::new(),
            lost: BTreeSet::new(),
            creates,
            left: 0,
        };
        (0..NODES).for_each(|n| moves.drive(n));
        moves
    }

    fn push(&mut self, after: Duration, event: SimEvent) {
        self.order += 1;
        self.queue.insert((self.at + after, self.order), event);
    }

    fn plan(&mut self, at: Duration, action: impl FnOnce(&mut Self) + 'static) {
        self.push(at.saturating_sub(self.at), SimEvent::Do(Box::new(action)));
    }

    /// Starts an operation that the caller retries until it succeeds.
    fn user(&mut self, n: usize, key: &str, want: UserOp) {
        self.order += 1;
        let id = OpId(self.order);
        let key: Arc<str> = key.into();
        self.ops.insert(id, (n, key.clone(), want));
        self.unanswered.insert(id);
        let kind = if want == UserOp::Put { OpKind::Cas } else { OpKind::Delete };
        self.input(n, Input::Op { id, key, kind });
    }

    fn input(&mut self, n: usize, input: Input) {
        let now = self.start + self.at;
        self.cores[n].handle(now, input);
        self.drive(n);
    }

    fn drive(&mut self, n: usize) {
        while let Some(output) = self.cores[n].poll_output() {
            let delay = millis(self.rng.random_range(1..40));
            match output {
                Output::RunOp { id, side } => self.push(delay, SimEvent::Run(n, id, side)),
                Output::RunOpOnCached { id, .. } => {
                    self.push(delay, SimEvent::Input(n, Input::OpOnCachedDone { id, delta: None }));
                }
                Output::Task { id, side, task } => self.push(delay, SimEvent::Task(n, id, side, task)),
                Output::Reply { id, verdict } => {
                    self.unanswered.remove(&id);
                    let (n, key, want) = self.ops[&id].clone();
                    if !matches!(verdict, OpOutcome::Done) && !self.lost.contains(&id) {
                        self.push(secs(1), SimEvent::Do(Box::new(move |moves| moves.user(n, &key, want))));
                    }
                }
                Output::Event(MigrationEvent::DeletedKeyLeft { .. }) => self.left += 1,
                Output::Event(_)
                | Output::View(_)
                | Output::Corrections(_)
                | Output::Parity { .. }
                | Output::Drained => {}
            }
        }
        if let Some(at) = self.cores[n].next_deadline() {
            let at = at.saturating_duration_since(self.start.mono).max(self.at + millis(1));
            if self.ticks[n].is_none_or(|planned| at < planned) {
                self.ticks[n] = Some(at);
                self.push(at - self.at, SimEvent::Tick(n));
            }
        }
    }

    fn run_until(&mut self, end: Duration) {
        while let Some(entry) = self.queue.first_entry().filter(|entry| entry.key().0 <= end) {
            let ((at, _), event) = entry.remove_entry();
            self.at = at;
            match event {
                SimEvent::Input(n, input) => self.input(n, input),
                SimEvent::Tick(n) => {
                    self.ticks[n] = None;
                    self.input(n, Input::Tick);
                }
                SimEvent::Task(n, id, side, task) => {
                    let result = self.perform(side, &task);
                    let delay = millis(self.rng.random_range(1..40));
                    self.push(delay, SimEvent::Input(n, Input::TaskDone { id, result }));
                }
                SimEvent::Run(n, id, side) => {
                    let result = self.operate(id, side);
                    let delay = millis(self.rng.random_range(1..40));
                    self.push(delay, SimEvent::Input(n, Input::OpDone { id, side, result }));
                }
                SimEvent::Do(action) => action(self),
            }
        }
        self.at = end;
    }

    fn check_available(&self, side: Side) -> Result<(), StoreError> {
        let store = if side == Side::A { StoreName::CONSUL } else { StoreName::ETCD };
        if self.up[side.index()] { Ok(()) } else { Err(unavailable(store)) }
    }

    fn operate(&mut self, id: OpId, side: Side) -> Result<OpEffect, StoreError> {
        self.check_available(side)?;
        let (n, key, want) = self.ops[&id].clone();
        if want == UserOp::Delete {
            if let Some(seen) = self.stores[side].remove(&key) {
                self.input(n, Input::Intent { id, delta: seen });
            }
            if self.rng.random_bool(0.3) {
                self.lost.insert(id);
                return Err(StoreError::Timeout { store: StoreName::CONSUL, after: secs(2) });
            }
            return Ok(OpEffect::Deleted);
        }
        let stamp = u64::try_from(self.at.as_micros()).unwrap();
        let delta = Map::one(&format!("node-{n}"), stamp, Some(stamp));
        self.stores.answer(side, &Task::Merge { key, delta: delta.value(), written_at: None }, self.start + self.at);
        Ok(OpEffect::Written(delta.value()))
    }

    fn perform(&mut self, side: Side, task: &Task) -> Result<TaskResult, StoreError> {
        self.check_available(side)?;
        if let Task::Merge { key, .. } = task {
            let gone = self.up[side.other().index()] && self.stores.sides.iter().all(|store| !store.contains_key(key));
            if gone && !self.creates {
                return Err(StoreError::Absent { key: key.to_string() });
            }
        }
        Ok(self.stores.answer(side, task, self.start + self.at))
    }

    /// Writes keys and deletes half of them from another node, while the secondary goes down and up.
    fn life(&mut self, round: usize, primary: Side) {
        let begin = self.at;
        for key in 0..KEYS {
            let name = format!("round-{round}/key-{key}");
            let writer = self.rng.random_range(0..NODES);
            let deleter = self.rng.random_range(0..NODES);
            let at = begin + millis(self.rng.random_range(0..50_000));
            let written = name.clone();
            self.plan(at, move |moves| moves.user(writer, &written, UserOp::Put));
            if key % 2 == 0 {
                let later = at + millis(self.rng.random_range(200..8_000));
                self.plan(later, move |moves| moves.user(deleter, &name, UserOp::Delete));
            }
        }
        for outage in 0..4 {
            let at = begin + secs(outage * 15) + millis(self.rng.random_range(0..5_000));
            let until = at + millis(self.rng.random_range(500..9_000));
            self.plan(at, move |moves| moves.up[primary.other().index()] = false);
            self.plan(until, move |moves| moves.up[primary.other().index()] = true);
        }
        self.run_until(begin + secs(60));
    }

    fn flip(&mut self, primary: StoreName) {
        let begin = self.at;
        for n in 0..NODES {
            let at = begin + millis(self.rng.random_range(0..20_000));
            self.plan(at, move |moves| moves.input(n, Input::RuntimeLoaded(to(primary))));
        }
        // Gates can hold a flip. It must end before the next outage, during which it would carry over every known key.
        self.run_until(begin + secs(90));
    }

    /// Returns the violations: deleted keys that reappeared, and keys that are missing from a store.
    fn violations(&self) -> Vec<String> {
        let mut wrong = Vec::new();
        let wants: BTreeMap<_, _> = self.ops.values().map(|(_, key, want)| (key.clone(), *want)).collect();
        for (key, want) in wants {
            for (store, kind) in self.stores.sides.iter().zip(["consul", "etcd"]) {
                if store.contains_key(&key) != (want == UserOp::Put) {
                    wrong.push(format!("{key} in {kind}: {}", if want == UserOp::Put { "lost" } else { "came back" }));
                }
            }
        }
        wrong
    }

    /// Runs a full migration and its rollback.
    fn migrate_and_roll_back(seed: u64, creates: bool) -> Self {
        let mut moves = Self::new(seed, creates);
        moves.life(0, Side::A);
        moves.flip(StoreName::ETCD);
        moves.life(1, Side::B);
        moves.flip(StoreName::CONSUL);
        moves.life(2, Side::A);
        moves.run_until(moves.at + secs(180));
        assert!(moves.unanswered.is_empty(), "seed {seed}: an operation hangs");
        for core in &moves.cores {
            assert_eq!((core.outbox_len(), core.view().generation), (0, 2), "seed {seed}");
        }
        moves
    }
}

#[test]
fn deleted_keys_stay_deleted_through_a_migration_and_other_keys_reach_both_stores() {
    let mut left = 0;
    let mut lost = 0;
    for seed in seeds(0..60) {
        let moves = Simulation::migrate_and_roll_back(seed, false);
        assert_eq!(moves.violations(), Vec::<String>::new(), "seed {seed}");
        left += moves.left;
        lost += moves.lost.len();
    }
    assert_total!(lost > 0, "no deletion ever timed out");
    assert_total!(left > 0, "no write was ever queued for a deleted key");
}

#[test]
fn suite_detects_a_mirror_that_resurrects_deleted_keys() {
    assert!((0..20).any(|seed| !Simulation::migrate_and_roll_back(seed, true).violations().is_empty()));
}

#[test]
fn mirror_write_for_a_key_absent_from_both_stores_is_dropped_and_reported() {
    let mut bench = Harness::dual();
    bench.op(OpKind::Cas);
    bench.done(Side::A, Ok(OpEffect::Written(Map::one("a", 1, Some(1)).value())));
    let (id, _, _) = bench.tasks().pop().unwrap();
    bench.task_done(id, Err(StoreError::Absent { key: "ring".into() }));
    assert!(bench.emitted(|event| matches!(event, MigrationEvent::DeletedKeyLeft { key, .. } if key == "ring")));
    let status = bench.core.status(bench.now);
    assert_eq!((status.outbox_len, status.mirror_dropped_total, status.mirror_errors_total), (0, 1, 0));
}

#[test]
fn key_only_in_the_new_primary_is_copied_back_only_if_it_persists() {
    let mut bench = Harness::new();
    bench.runtime(mirror(true));
    bench.commit_flip(StoreName::MEMBERLIST);
    assert_eq!(bench.view().primary, Side::B);
    let (list, ..) = bench.tasks().pop().unwrap();
    bench.task_done(list, Ok(TaskResult::Keys(vec!["ring".into()])));
    let value = Map::one("a", 1, Some(1)).value();
    let read = bench.tasks().pop().unwrap().0;
    bench.task_done(read, Ok(TaskResult::Value(Some(value.clone()))));
    let check = bench.tasks().pop().unwrap();
    assert_eq!(check.1, Side::A);
    bench.task_done(check.0, Ok(TaskResult::Value(None)));
    assert!(bench.tasks().is_empty(), "a delete may still be in flight");
    bench.wait(secs(60));
    let again = bench.tasks().pop().unwrap();
    assert_eq!(again.1, Side::B, "the primary is re-read first");
    bench.task_done(again.0, Ok(TaskResult::Value(Some(value))));
    let check = bench.tasks().pop().unwrap().0;
    bench.task_done(check, Ok(TaskResult::Value(None)));
    assert!(matches!(&bench.tasks()[..], [(_, Side::A, Task::Merge { .. })]));
}

/// Sets up a flip to gossip, with a key that only gossip has. The node has read the key, but has not yet copied it to
/// the old primary.
fn settling() -> Harness {
    let mut bench = Harness::new();
    bench.runtime(mirror(true));
    bench.commit_flip(StoreName::MEMBERLIST);
    answer(&mut bench);
    bench
}

/// Completes the core's tasks as if only side B had the key. Returns whether the core tried to write the key to side A.
fn answer(bench: &mut Harness) -> bool {
    let mut created = false;
    let mut tasks = bench.tasks();
    while let Some((id, side, task)) = tasks.pop() {
        let answer = match task {
            Task::List { .. } => TaskResult::Keys((side == Side::B).then(|| "ring".into()).into_iter().collect()),
            Task::Get { .. } => TaskResult::Value((side == Side::B).then(|| Map::one("a", 1, Some(1)).value())),
            Task::Exists { .. } => TaskResult::Exists(side == Side::B),
            Task::Merge { .. } | Task::Restore { .. } | Task::Delete { .. } => {
                created |= side == Side::A;
                continue;
            }
            other => panic!("rings need no {other:?}"),
        };
        bench.task_done(id, Ok(answer));
        tasks.extend(bench.tasks());
    }
    created
}

#[test]
fn rechecks_do_not_extend_the_settling_delay_of_a_key() {
    let mut bench = settling();
    let created = (1..=60).find(|_| {
        // Request a recheck, as a comparison would on finding the key missing.
        bench.core.shared.signal(crate::migration::shared::Signal::Recheck("ring".into()));
        bench.wait(secs(1));
        answer(&mut bench)
    });
    // The delay, in seconds, is the outbox's maximum backoff plus the duration of one attempt.
    assert_eq!(created, Some(32), "copied only once any in-flight delete must have arrived");
}

#[test]
fn backfill_restarted_after_a_flip_delays_keys_only_in_the_new_primary() {
    for restart in [false, true] {
        let mut bench = settling();
        bench.wait(secs(10));
        assert!(!answer(&mut bench));
        if restart {
            bench.restart_actor();
        } else {
            bench.input(Input::Prefixes(vec![String::new(), "other/".into()]));
        }
        assert!(!answer(&mut bench), "a delete may still be in flight");
        bench.wait(secs(15));
        assert!(!answer(&mut bench));
        bench.wait(secs(60));
        assert!(answer(&mut bench));
    }
}
