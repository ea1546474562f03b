//! Tests one node with two stores, while single-store writers edit its primary directly.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::clock::Now;
use crate::kv::{StoreError, StoreName, Value};
use crate::migration::{
    Input, MonotonicWatch, MultiConfig, MultiCore, Objection, OpEffect, OpId, OpKind, Output, RuntimeMulti, Side, Task,
    TaskId, TaskResult,
};
use crate::ring::InstanceState::{self, Active, Leaving, Left};
use crate::ring::partition::{PartitionOwner, PartitionRingDesc};
use crate::ring::{Desc, Instance};
use crate::test_support::seeds::seeds;

const KEY: &str = "ring";
const TIMEOUT: u64 = 60;

struct Fixture {
    core: MultiCore,
    watch: MonotonicWatch,
    now: Now,
    /// Consul, which keeps no tombstones, and gossip.
    stores: [Option<Value>; 2],
    down: [bool; 2],
    /// The waiting requests of each store that is paused.
    paused: [Option<Vec<(TaskId, Task)>>; 2],
    shown: Option<Value>,
    primary_reads: usize,
}

impl Fixture {
    fn new(mirror_enabled: bool) -> Self {
        let config = MultiConfig { mirror_enabled, ..MultiConfig::default() };
        let now = Now::read();
        let mut core = MultiCore::new(config.clone(), now);
        // A guided flip can begin before the gate `parity` has noticed a removal.
        core.set_guided(true);
        let watch = MonotonicWatch::new(core.view(), config.tombstone_ttl);
        let stores = [Some(Value::new(Desc::default())), None];
        Self { core, watch, now, stores, down: [false; 2], paused: [None, None], shown: None, primary_reads: 0 }
    }

    /// Starts with the instances a, b and c in Consul. With mirroring on, the backfill copies them to gossip.
    fn with_three(mirror_enabled: bool) -> Self {
        let mut this = Self::new(mirror_enabled);
        ["a", "b", "c"].into_iter().for_each(|id| this.heartbeat(Side::A, id, Active));
        this
    }

    fn input(&mut self, input: Input) {
        self.core.handle(self.now, input);
        while let Some(output) = self.core.poll_output() {
            match output {
                Output::Task { id, side, task } => match &mut self.paused[side.index()] {
                    Some(waiting) => waiting.push((id, task)),
                    None => {
                        let result = self.run(side, task);
                        self.core.handle(self.now, Input::TaskDone { id, result });
                    }
                },
                Output::Corrections(corrections) => {
                    self.shown = self.watch.correct(corrections).pop().map(|(_, value)| value).or(self.shown.take());
                }
                Output::View(view) if self.watch.follow(view) => self.notify(),
                _ => {}
            }
        }
    }

    fn run(&mut self, side: Side, task: Task) -> Result<TaskResult, StoreError> {
        if self.down[side.index()] {
            return Err(StoreError::Unavailable { store: StoreName::CONSUL, reason: "down".into() });
        }
        let stored = &mut self.stores[side.index()];
        Ok(match task {
            Task::Get { .. } => {
                self.primary_reads += usize::from(side == Side::A);
                TaskResult::Value(stored.clone())
            }
            Task::List { .. } => TaskResult::Keys(stored.iter().map(|_| KEY.to_owned()).collect()),
            Task::Merge { delta, .. } => {
                let joined = stored.as_ref().map_or(delta.clone(), |old| old.join(&delta, self.now).unwrap().value);
                *stored = Some(if side == Side::A { joined.without_tombstones(None).0 } else { joined });
                TaskResult::Done
            }
            other => panic!("unexpected task {other:?}"),
        })
    }

    fn deliver(&mut self, value: Option<Value>) {
        let key: Arc<str> = KEY.into();
        self.shown = self.watch.deliver(&key, value.clone(), self.now);
        self.input(Input::Delivered { key, side: self.watch.side(), value });
    }

    fn notify(&mut self) {
        self.deliver(self.stores[self.watch.side().index()].clone());
    }

    fn ring(&self, side: Side) -> Desc {
        self.stores[side.index()].as_ref().map(|value| desc(value).clone()).unwrap_or_default()
    }

    /// Overwrites the ring in one store without merging, as a single-store node does.
    fn edit(&mut self, side: Side, edit: impl FnOnce(&mut Desc)) {
        let mut ring = self.ring(side);
        edit(&mut ring);
        self.stores[side.index()] = Some(Value::new(ring));
        self.notify();
    }

    fn heartbeat(&mut self, side: Side, id: &str, state: InstanceState) {
        let entry = Instance { timestamp: self.now.unix_secs(), state, ..Instance::default() };
        self.edit(side, |ring| _ = ring.instances.insert(id.into(), entry));
    }

    fn remove(&mut self, id: &str) {
        self.edit(Side::A, |ring| _ = ring.instances.remove(id));
    }

    fn wait(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.now = self.now + Duration::from_secs(1);
            self.input(Input::Tick);
        }
    }

    fn switch(&mut self, primary: StoreName, mirror: bool) {
        self.input(Input::RuntimeLoaded(RuntimeMulti { primary: Some(primary), mirror_enabled: Some(mirror) }));
        assert_eq!(self.core.shared.primary_name(), primary);
    }

    /// Flips to gossip, and calls `edit` during the carry-over. Consul responds only after the flip.
    fn flip_during(&mut self, edit: impl FnOnce(&mut Self)) {
        self.paused = [Some(Vec::new()), Some(Vec::new())];
        self.input(Input::RuntimeLoaded(RuntimeMulti { primary: Some(StoreName::MEMBERLIST), mirror_enabled: None }));
        edit(self);
        self.resume(Side::B);
        assert!(self.watch.side() == Side::B && self.core.removals.delays_flip());
        self.resume(Side::A);
    }

    fn resume(&mut self, side: Side) {
        for (id, task) in self.paused[side.index()].take().unwrap() {
            let result = self.run(side, task);
            self.input(Input::TaskDone { id, result });
        }
    }

    fn shown(&self) -> Vec<String> {
        live(desc(self.shown.as_ref().unwrap()))
    }

    /// Returns the entries that the parity gate names as pending removals.
    fn pending(&self) -> Option<String> {
        let parity = self.core.gates(self.now).into_iter().find(|gate| gate.name == "parity").unwrap();
        match parity.objection {
            Some(Objection::RemovalsPending { such_as, .. }) => Some(such_as),
            _ => None,
        }
    }
}

fn desc(value: &Value) -> &Desc {
    value.downcast_ref().unwrap()
}

fn live(ring: &Desc) -> Vec<String> {
    ring.live().map(|(id, _)| id.to_string()).collect()
}

fn states(ring: &Desc) -> BTreeMap<String, InstanceState> {
    ring.live().map(|(id, instance)| (id.to_string(), instance.state)).collect()
}

#[test]
fn a_deleted_entry_disappears_from_watches_and_reads_and_is_not_carried_over() {
    let mut node = Fixture::with_three(false);
    let stale = node.stores[0].clone();
    node.remove("c");
    assert_eq!(node.shown(), ["a", "b"]);
    let read = node.core.read(node.now, &KEY.into(), Side::A, stale.clone()).unwrap();
    assert_eq!(live(desc(&read)), ["a", "b"]);
    node.deliver(stale);
    assert_eq!(node.shown(), ["a", "b"], "a stale answer brings nothing back");
    node.switch(StoreName::MEMBERLIST, false);
    assert_eq!((live(&node.ring(Side::B)), node.shown()), (vec!["a".into(), "b".into()], vec!["a".into(), "b".into()]));
}

#[test]
fn a_stale_answer_removes_nothing() {
    let mut node = Fixture::with_three(false);
    let stale = node.stores[0].clone();
    node.heartbeat(Side::A, "d", Active);
    node.deliver(stale);
    node.wait(3 * TIMEOUT);
    assert_eq!((node.shown().len(), node.pending()), (4, None));
}

#[test]
fn heartbeats_cost_no_confirming_read() {
    let mut node = Fixture::with_three(false);
    for _ in 0..10 {
        node.wait(1);
        node.heartbeat(Side::A, "a", Active);
    }
    assert_eq!(node.primary_reads, 0);
}

#[test]
fn a_removal_is_confirmed_once_the_primary_answers_again() {
    let mut node = Fixture::with_three(false);
    node.down[0] = true;
    node.remove("c");
    node.wait(10);
    assert_eq!(node.shown(), ["a", "b", "c"]);
    node.down[0] = false;
    node.wait(3);
    assert_eq!(node.shown(), ["a", "b"]);
}

#[test]
fn a_restart_within_one_second_shows_the_primary_state() {
    for unregisters in [false, true] {
        let mut node = Fixture::with_three(false);
        node.wait(1);
        node.heartbeat(Side::A, "c", Leaving);
        if unregisters {
            node.remove("c");
        }
        node.heartbeat(Side::A, "c", Active);
        assert_eq!(states(desc(node.shown.as_ref().unwrap())), states(&node.ring(Side::A)));
        node.switch(StoreName::MEMBERLIST, false);
        assert_eq!(node.ring(Side::B).instances["c"].state, Active);
    }
}

#[test]
fn the_other_store_gets_a_tombstone_after_a_timeout_and_the_gate_names_the_entry_until_then() {
    let mut node = Fixture::with_three(true);
    node.wait(20);
    node.heartbeat(Side::A, "c", Leaving);
    let last = node.now.unix_secs();
    node.remove("c");
    node.wait(TIMEOUT - 1);
    assert_eq!((node.shown().len(), node.pending().as_deref()), (2, Some("\"c\"")));
    assert_eq!(live(&node.ring(Side::B)), ["a", "b", "c"]);
    node.wait(15);
    let tombstone = &node.ring(Side::B).instances["c"];
    assert_eq!((tombstone.state, tombstone.timestamp, node.pending()), (Left, last, None));
}

#[test]
fn a_flip_before_the_tombstone_keeps_the_entry_hidden_and_still_writes_the_tombstone() {
    let mut node = Fixture::with_three(true);
    node.wait(TIMEOUT);
    node.remove("c");
    node.switch(StoreName::MEMBERLIST, true);
    for _ in 0..3 * TIMEOUT {
        node.wait(1);
        node.notify();
        assert_eq!(node.shown(), ["a", "b"]);
    }
    assert_eq!([Side::A, Side::B].map(|side| live(&node.ring(side))), [["a", "b"]; 2]);
}

#[test]
fn a_read_of_the_old_primary_that_ends_after_the_flip_does_not_overrule_a_tombstone() {
    for unregisters in [false, true] {
        let mut node = Fixture::with_three(false);
        node.heartbeat(Side::A, "c", Leaving);
        if unregisters {
            node.remove("c");
        }
        node.flip_during(|node| node.heartbeat(Side::A, "c", Active));
        node.heartbeat(Side::B, "c", Left);
        assert_eq!(node.shown(), ["a", "b"]);
        node.wait(1);
        node.heartbeat(Side::B, "c", Active);
        assert_eq!(node.shown(), ["a", "b", "c"]);
    }
}

#[test]
fn a_read_of_the_old_primary_that_ends_after_the_flip_still_confirms_a_removal() {
    let mut node = Fixture::with_three(false);
    node.flip_during(|node| node.remove("c"));
    assert_eq!(node.shown(), ["a", "b"]);
    node.wait(2 * TIMEOUT);
    assert_eq!(live(&node.ring(Side::B)), ["a", "b"]);
}

#[test]
fn an_entry_stays_visible_while_its_heartbeats_advance_in_the_other_store() {
    let mut node = Fixture::with_three(true);
    node.wait(20);
    [Side::B, Side::A].into_iter().for_each(|side| node.heartbeat(side, "c", Active));
    node.remove("c");
    for _ in 0..20 {
        for _ in 0..15 {
            node.wait(1);
            assert_eq!(node.shown(), ["a", "b", "c"]);
        }
        node.heartbeat(Side::B, "c", Active);
    }
    assert!(node.pending().is_some());
    node.wait(TIMEOUT + 20);
    assert_eq!((node.shown(), live(&node.ring(Side::B))), (vec!["a".into(), "b".into()], vec!["a".into(), "b".into()]));
}

#[test]
fn an_entry_that_a_restore_lost_stays_visible_and_never_gets_a_tombstone() {
    let mut node = Fixture::with_three(true);
    let snapshot = node.ring(Side::A);
    node.wait(10);
    node.heartbeat(Side::A, "a", Active);
    [Side::B, Side::A].into_iter().for_each(|side| node.heartbeat(side, "d", Active));
    node.edit(Side::A, |ring| *ring = snapshot);
    node.wait(4 * TIMEOUT);
    assert_eq!((node.shown().len(), node.pending().as_deref()), (4, Some("\"d\"")));
    node.wait(4 * TIMEOUT);
    assert_eq!((node.shown().len(), live(&node.ring(Side::B)).len()), (3, 4));
}

#[test]
fn this_nodes_own_removal_reaches_its_watches_when_the_store_keeps_no_tombstones() {
    let mut node = Fixture::with_three(false);
    let tombstone = node.ring(Side::A).instances["c"].tombstone(node.now.unix_secs());
    let delta = Value::new(Desc { instances: [("c".into(), tombstone)].into_iter().collect(), ..Desc::default() });
    node.input(Input::Op { id: OpId(1), key: KEY.into(), kind: OpKind::Cas });
    node.input(Input::OpDone { id: OpId(1), side: Side::A, result: Ok(OpEffect::Written(delta)) });
    node.remove("c");
    assert_eq!(node.shown(), ["a", "b"]);
    // The instance was alive, and repairs its entry with a timestamp below the tombstone's.
    node.heartbeat(Side::A, "c", Active);
    node.wait(1);
    node.heartbeat(Side::A, "c", Active);
    assert_eq!(node.shown(), ["a", "b", "c"]);
}

#[test]
fn a_restarted_actor_finishes_the_removal() {
    let mut node = Fixture::with_three(true);
    node.wait(TIMEOUT);
    node.remove("c");
    let config = MultiConfig { mirror_enabled: true, ..MultiConfig::default() };
    node.core = MultiCore::resume(config, node.core.durable(), node.now);
    node.wait(TIMEOUT + 20);
    assert_eq!((node.shown().len(), node.ring(Side::B).instances["c"].state), (2, Left));
}

#[test]
fn a_deleted_partition_owner_disappears_too() {
    let mut node = Fixture::new(false);
    let mut ring = PartitionRingDesc::default();
    let owner = PartitionOwner { updated_timestamp: node.now.unix_secs(), ..PartitionOwner::default() };
    ring.owners.extend([("a".into(), owner.clone()), ("b".into(), owner)]);
    for remove in ["nobody", "b"] {
        ring.owners.remove(remove);
        node.stores[0] = Some(Value::new(ring.clone()));
        node.notify();
    }
    node.switch(StoreName::MEMBERLIST, false);
    for value in [&node.shown, &node.stores[1]] {
        assert_eq!(value.as_ref().unwrap().downcast_ref(), Some(&ring));
    }
}

#[test]
fn with_mirroring_off_a_watch_always_equals_the_primary_despite_stale_answers() {
    for seed in seeds(0..200) {
        let mut node = Fixture::new(false);
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut history = vec![node.stores[0].clone()];
        for step in 0..60 {
            let id = ["a", "b", "c", "d"][rng.random_range(0..4)];
            match rng.random_range(0..6) {
                0 => node.remove(id),
                1 => node.heartbeat(Side::A, id, Leaving),
                2 => node.wait(rng.random_range(1..4)),
                3 => node.deliver(history[rng.random_range(0..history.len())].clone()),
                _ => node.heartbeat(Side::A, id, Active),
            }
            history.push(node.stores[0].clone());
            let shown = node.shown.as_ref().map(|value| states(desc(value))).unwrap_or_default();
            assert_eq!(shown, states(&node.ring(Side::A)), "seed {seed}, step {step}");
        }
        node.switch(StoreName::MEMBERLIST, false);
        assert_eq!(states(&node.ring(Side::B)), states(&node.ring(Side::A)), "seed {seed}");
    }
}
