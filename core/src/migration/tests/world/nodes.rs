//! Simulated nodes, each with a core, its callers and a clock.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt as _;

use super::restarts::Death;
use super::{Call, Entry, Fault, Go, Map, RING, Side, SimEvent, World, millis};
use crate::clock::Now;
use crate::kv::{Mergeable as _, StoreName};
use crate::migration::tests::stores::Replica;
use crate::migration::{
    Input, MigrationEvent, MonotonicWatch, MultiConfig, MultiCore, OpId, OpKind, OpOutcome, Output, ParityReport,
    RuntimeMulti, View,
};

pub(crate) struct Node {
    pub(crate) core: MultiCore,
    pub(crate) replica: Replica<Map>,
    pub(crate) view: View,
    pub(crate) events: Vec<MigrationEvent>,
    pub(crate) reports: Vec<Result<Arc<ParityReport>, String>>,
    pub(crate) drained: bool,
    /// Whether the first join attempt has finished.
    pub(super) joined: bool,
    /// Whether the process is running.
    pub(crate) alive: bool,
    /// Set if this is a simulated Go node, whose core is idle.
    pub(crate) go: Option<Go>,
    /// Whether gossip is the node's only store. If so, its core is idle.
    pub(crate) alone: bool,
    /// Clock skew: the amounts by which the clock is ahead and behind.
    pub(crate) clock: (Duration, Duration),
    /// The runtime file as this node sees it.
    pub(crate) file: RuntimeMulti,
    /// Whether the node's watches on the central store are currently missing changes.
    pub(super) blind: bool,
    /// The core's incarnation number. Results of requests from an earlier incarnation are discarded.
    pub(crate) life: u64,
    pub(super) ops: BTreeMap<OpId, User>,
    pub(super) watch: BTreeMap<Arc<str>, MonotonicWatch>,
    /// The last value that watchers on this node saw, per key.
    pub(super) seen: BTreeMap<Arc<str>, Map>,
    /// The last value that a one-off read returned, per key.
    pub(super) got: BTreeMap<Arc<str>, Map>,
    /// The removal time of each entry that readers had seen.
    pub(super) buried: BTreeMap<(Arc<str>, Arc<str>), u64>,
    /// The values that the flip in progress must carry over.
    pub(super) carry: BTreeMap<Arc<str>, Map>,
    pub(super) tick_at: Option<Duration>,
    /// If set, the node handles this many more inputs and then crashes while handling the next.
    pub(crate) doomed: Option<(u64, Death)>,
    pub(crate) acked: u64,
    pub(crate) failed: u64,
    has_failed_join: bool,
}

impl Node {
    /// Returns whether a caller on this node currently watches `key` on `side`.
    pub(super) fn watches(&self, side: Side, key: &str) -> bool {
        let view = &self.view;
        self.alive && view.primary == side && !view.waiting_for_runtime && self.watch.contains_key(key)
    }
}

/// An operation requested by a caller.
#[derive(Clone, Debug)]
pub(crate) enum UserOp {
    /// Writes an entry: name, timestamp and value. The latest write wins.
    Put(String, u64, u64),
    Remove(String),
    Join(Map),
    Delete,
    Get,
}

pub(super) struct User {
    pub(super) key: Arc<str>,
    pub(super) want: UserOp,
    pub(super) run: u64,
    pub(super) delta: Option<Map>,
    pub(super) since: Duration,
    /// The central store's restore count at the time of the write.
    pub(super) restored: u64,
}

impl World {
    /// Adds a node with the static configuration.
    pub(crate) fn join_fleet(&mut self, config: MultiConfig) -> usize {
        let n = self.nodes.len();
        let core = self.prepared(MultiCore::new(config, self.now()), self.now());
        let view = core.view();
        self.nodes.push(Node {
            core,
            replica: Replica::default(),
            view,
            events: Vec::new(),
            reports: Vec::new(),
            drained: false,
            joined: true,
            alive: true,
            go: None,
            alone: false,
            clock: (Duration::ZERO, Duration::ZERO),
            file: RuntimeMulti::default(),
            blind: false,
            life: 0,
            ops: BTreeMap::new(),
            watch: BTreeMap::new(),
            seen: BTreeMap::new(),
            got: BTreeMap::new(),
            buried: BTreeMap::new(),
            carry: BTreeMap::new(),
            tick_at: None,
            doomed: None,
            acked: 0,
            failed: 0,
            has_failed_join: false,
        });
        let first = millis(self.rng.random_range(0..5000));
        self.push(first, SimEvent::PushPull(n));
        self.drive(n);
        n
    }

    /// Gives a new core its policy and its members. The simulated ring has no instances that would need one.
    pub(super) fn prepared(&self, mut core: MultiCore, now: Now) -> MultiCore {
        core.shared.policy = Arc::new(self.fault);
        core.handle(now, Input::Members(Vec::new()));
        core
    }

    pub(super) fn kind(&self, n: usize, side: Side) -> StoreName {
        self.nodes[n].core.shared.config.name(side)
    }

    /// Sets the runtime file that the node reads. Omitted settings keep their values.
    pub(crate) fn runtime(&mut self, n: usize, runtime: RuntimeMulti) {
        let file = &mut self.nodes[n].file;
        file.primary = runtime.primary.or(file.primary);
        file.mirror_enabled = runtime.mirror_enabled.or(file.mirror_enabled);
        if self.nodes[n].go.is_some() {
            return self.go_runtime(n, runtime);
        }
        self.input(n, Input::RuntimeLoaded(runtime));
    }

    /// Removes the multi store's section from the node's runtime file.
    pub(crate) fn remove_runtime_section(&mut self, n: usize) {
        self.nodes[n].file = RuntimeMulti::default();
        self.input(n, Input::RuntimeLoaded(RuntimeMulti::default()));
    }

    pub(crate) fn runtime_all(&mut self, runtime: RuntimeMulti) {
        for n in 0..self.nodes.len() {
            self.runtime(n, runtime);
        }
    }

    pub(super) fn heartbeat(&mut self, n: usize, period: Duration) {
        if self.quiet || self.removed.contains(format!("node-{n}").as_str()) {
            return;
        }
        self.push(period, SimEvent::Heartbeat(n, period));
        if self.nodes[n].drained {
            return;
        }
        if self.nodes[n].go.is_some() {
            return self.go_heartbeat(n);
        }
        if !self.nodes[n].alive {
            return;
        }
        self.put(n, RING, &format!("node-{n}"));
        if self.rng.random_bool(0.3) {
            self.user(n, RING, UserOp::Get);
        }
        // Like the writer of a real ring, the node repeats a write that failed.
        if self.rng.random_bool(0.1) || self.nodes[n].has_failed_join {
            self.nodes[n].has_failed_join = false;
            let stamp = self.stamp(n);
            let map = Map::one(&format!("joined-by-{n}"), stamp, Some(stamp));
            self.user(n, "collectors/joined", UserOp::Join(map));
        }
    }

    pub(crate) fn user(&mut self, n: usize, key: &str, want: UserOp) -> OpId {
        self.order += 1;
        let id = OpId(self.order);
        let key: Arc<str> = key.into();
        let kind = match &want {
            UserOp::Put(..) | UserOp::Remove(_) => OpKind::Cas,
            UserOp::Join(map) => OpKind::Join(map.value()),
            UserOp::Delete => OpKind::Delete,
            UserOp::Get => OpKind::Get,
        };
        if let UserOp::Remove(name) = &want {
            self.removed.insert(name.as_str().into());
        }
        if matches!(want, UserOp::Delete) {
            self.deleted_keys.insert(key.clone());
        }
        if self.nodes[n].alive {
            let user = User { key: key.clone(), want, run: 0, delta: None, since: self.at, restored: 0 };
            self.nodes[n].ops.insert(id, user);
            self.input(n, Input::Op { id, key, kind });
        }
        id
    }

    pub(crate) fn put(&mut self, n: usize, key: &str, name: &str) -> OpId {
        let stamp = self.stamp(n);
        let what = self.order;
        self.user(n, key, UserOp::Put(name.to_owned(), stamp, what))
    }

    pub(crate) fn input(&mut self, n: usize, input: Input) {
        if !self.nodes[n].alive || self.nodes[n].go.is_some() {
            return;
        }
        let now = self.now_of(n);
        match self.nodes[n].doomed.take() {
            None => {}
            Some((0, Death::Actor)) => return self.crash(n),
            Some((0, Death::Process(config, after))) => {
                // The core's outputs for this input are never executed.
                if !self.nodes[n].alone {
                    self.nodes[n].core.handle(now, input);
                }
                self.kill(n);
                let file_after = self.upto(2000);
                return self.plan(self.at + after, move |world| world.boot(n, config, file_after));
            }
            Some((inputs, death)) => self.nodes[n].doomed = Some((inputs - 1, death)),
        }
        if self.nodes[n].alone {
            return self.alone(n, input);
        }
        self.nodes[n].core.handle(now, input);
        self.drive(n);
    }

    /// Handles an input on a gossip-only node: runs caller operations on gossip and ignores everything else.
    fn alone(&mut self, n: usize, input: Input) {
        match input {
            Input::Op { id, .. } => self.run_op(n, id, Side::B),
            Input::OpDone { id, result, .. } => {
                let verdict = result.map_or_else(OpOutcome::Failed, |_| OpOutcome::Done);
                self.answered(n, id, &verdict);
            }
            _ => {}
        }
    }

    /// Executes the core's outputs, as the actor would.
    pub(super) fn drive(&mut self, n: usize) {
        if self.nodes[n].alone {
            return;
        }
        while let Some(output) = self.nodes[n].core.poll_output() {
            match output {
                Output::RunOp { id, side } => self.run_op(n, id, side),
                Output::RunOpOnCached { id, base } => {
                    let delta = self.callback(n, id, base.as_ref().map(Map::of));
                    let delta = delta.map(|(_, delta)| delta.value());
                    let now = self.now_of(n);
                    self.nodes[n].core.handle(now, Input::OpOnCachedDone { id, delta });
                }
                Output::Reply { id, verdict } => self.answered(n, id, &verdict),
                Output::Task { id, side, task } => {
                    let after = millis(self.rng.random_range(1..20));
                    let life = self.nodes[n].life;
                    self.push(after, SimEvent::Exec { node: n, life, id, side, task });
                }
                Output::View(view) => self.on_view(n, view),
                Output::Corrections(_) => {}
                Output::Event(event) => {
                    if matches!(event, MigrationEvent::FlipBegun { .. }) {
                        self.nodes[n].carry = self.nodes[n].seen.clone();
                    }
                    self.nodes[n].events.push(event);
                }
                Output::Parity { result, .. } => self.nodes[n].reports.push(result),
                Output::Drained => self.nodes[n].drained = true,
            }
        }
        if let Some(at) = self.nodes[n].core.next_deadline() {
            let at = at.saturating_duration_since(self.start.mono).max(self.at + millis(1));
            if self.nodes[n].tick_at.is_none_or(|planned| at < planned) {
                self.nodes[n].tick_at = Some(at);
                self.push(at - self.at, SimEvent::Tick(n));
            }
        }
    }

    fn on_view(&mut self, n: usize, view: View) {
        let before = std::mem::replace(&mut self.nodes[n].view, view);
        for watch in self.nodes[n].watch.values_mut() {
            watch.follow(view);
        }
        if view.generation > before.generation {
            self.flipped(n, view);
        } else if before.waiting_for_runtime && !view.waiting_for_runtime {
            self.reopen_watches(n, view);
        }
    }

    fn flipped(&mut self, n: usize, view: View) {
        self.tally.flips += 1;
        for (key, value) in std::mem::take(&mut self.nodes[n].carry) {
            let there = self.raw(n, view.primary, &key).is_some_and(|there| there.covers(&value));
            if !there && !self.deleted_keys.contains(&key) && !self.overwritten() {
                self.violations.push(format!("node {n} flipped to {:?} before it had all of {key}", view.primary));
            }
        }
        if self.fault != Fault::NoFirstValue {
            self.reopen_watches(n, view);
        }
    }

    /// Every watch is opened on the primary and gets its current value at once.
    fn reopen_watches(&mut self, n: usize, view: View) {
        for key in self.nodes[n].watch.keys().cloned().collect::<Vec<_>>() {
            let value = self.raw(n, view.primary, &key);
            let generation = view.generation;
            self.push(millis(2), SimEvent::Watch { node: n, generation, side: view.primary, key, value });
        }
    }

    fn answered(&mut self, n: usize, id: OpId, verdict: &OpOutcome) {
        let Some(op) = self.nodes[n].ops.remove(&id) else {
            return self.violations.push(format!("node {n}: {id:?} was answered twice"));
        };
        match verdict {
            OpOutcome::Failed(_) => {
                self.nodes[n].failed += 1;
                self.nodes[n].has_failed_join |= matches!(op.want, UserOp::Join(_));
            }
            OpOutcome::Done => {
                self.nodes[n].acked += 1;
                if let UserOp::Delete = op.want {
                    self.acked.remove(&op.key);
                }
                let Some(delta) = op.delta else { return };
                if !self.deleted_keys.contains(&op.key) {
                    self.acknowledged(n, &op.key, &delta, op.restored != self.consul.restored);
                }
            }
        }
    }

    /// Runs the caller's callback. Returns the new value and the delta.
    pub(super) fn callback(&mut self, n: usize, id: OpId, base: Option<&Map>) -> Option<(Map, Map)> {
        let now = self.now_of(n);
        let want = self.nodes[n].ops.get(&id)?.want.clone();
        let mut value = base.cloned().unwrap_or_default();
        match want {
            UserOp::Put(name, stamp, what) => put(&mut value, &name, stamp, what),
            // A caller removes an entry by omitting it from the new value. The store creates the tombstone.
            UserOp::Remove(name) => {
                value.entries().retain(|n, (_, live)| **n != *name || live.is_none());
            }
            UserOp::Join(map) => {
                value.merge(&map);
            }
            UserOp::Delete | UserOp::Get => return None,
        }
        let delta = value.delta(base, now)?;
        value.merge(&delta);
        Some((value, delta))
    }

    fn run_op(&mut self, n: usize, id: OpId, side: Side) {
        let life = self.nodes[n].life;
        let restored = self.consul.restored;
        let Some(op) = self.nodes[n].ops.get_mut(&id) else { return };
        op.run += 1;
        op.delta = None;
        op.restored = restored;
        let at = Call { node: n, life, id, run: op.run };
        let after = millis(self.rng.random_range(1..10));
        self.push(
            after,
            match side {
                Side::A => SimEvent::CasRead { at, attempt: 0 },
                Side::B => SimEvent::OnGossip(at),
            },
        );
    }
}

/// Writes an entry like a ring heartbeat: the timestamp never goes back, unless the existing entry is a tombstone.
pub(super) fn put(value: &mut Map, name: &str, stamp: u64, what: u64) {
    let entry: Entry = match value.0.get(name) {
        Some((_, Some(there))) if *there >= what => return,
        Some((known, Some(_))) => (stamp.max(known + 1), Some(what)),
        Some((removed, None)) if *removed >= stamp => return,
        _ => (stamp, Some(what)),
    };
    value.entries().insert(name.into(), entry);
}
