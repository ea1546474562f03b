//! Drives the core of a wired node (one with both stores) as its actors would. Runs the core's tasks, watches the
//! primary store, and reports the gossip members to the core.

use std::time::Duration;

use rand::RngExt as _;

use super::{Fleet, HEARTBEAT_TIMEOUT, Kind, RING, Side, millis, read, secs};
use crate::kv::{Mergeable as _, StoreError, StoreName, Value};
use crate::migration::{
    Input, MonotonicWatch, MultiConfig, MultiCore, OpOutcome, Output, Peer, PeerKind, Task, TaskId, TaskResult, View,
};
use crate::ring::{self, Desc, RingOptions};
use crate::swim::Mirroring;

/// How long tombstones, and entries from before a wipe or restore, are kept.
const RETENTION: Duration = Duration::from_secs(300);

pub(super) struct Wired {
    pub(super) core: MultiCore,
    view: View,
    tick_at: Option<Duration>,
    join: MonotonicWatch,
    watch: StoreWatch,
    /// Whether the watch on the central store is missing changes, as after an etcd compaction.
    pub(super) blind: bool,
    /// The ring that the node uses for lookups.
    pub(super) shown: Option<Desc>,
}

/// A simulated watch on one store. After the store is wiped or restored, the watch merges its last value into each
/// response until the store catches up.
#[derive(Default)]
struct StoreWatch {
    /// Whether a change is on its way to the node.
    pending: bool,
    /// The last delivered value, if any was delivered.
    last: Option<Option<Desc>>,
    resets: u64,
    floor: Option<(Desc, Duration)>,
}

impl Wired {
    /// Returns whether a change of the primary is on its way to the node.
    pub(super) const fn awaits_change(&self) -> bool {
        self.watch.pending
    }

    /// Returns the ring that the central store last delivered, if the node watches that store.
    pub(super) fn last_from_central(&self) -> Option<&Desc> {
        self.watch.last.as_ref()?.as_ref().filter(|_| self.view.primary == Side::A)
    }
}

fn ring_of(value: &Value) -> &Desc {
    value.downcast_ref().unwrap()
}

impl Fleet {
    pub(super) fn wire(&mut self, n: usize) -> Wired {
        let config = MultiConfig {
            primary: self.central_kind,
            wait_for_runtime: true,
            own: self.nodes[n].id.to_string(),
            joins: self.nodes[n].spec.joins.then(|| RING.to_owned()).into_iter().collect(),
            rings: [(RING.to_owned(), RingOptions { heartbeat_timeout: HEARTBEAT_TIMEOUT, ..RingOptions::default() })]
                .into(),
            heartbeat_timeout: HEARTBEAT_TIMEOUT,
            retry_max: HEARTBEAT_TIMEOUT / 4,
            tombstone_ttl: RETENTION,
            seed: self.rng.random(),
            ..MultiConfig::default()
        };
        let core = MultiCore::new(config, self.now(n));
        let view = core.view();
        let join = MonotonicWatch::new(view, RETENTION);
        let watch = StoreWatch::default();
        Wired { core, view, tick_at: None, join, watch, blind: false, shown: None }
    }

    pub(super) fn wired(&mut self, n: usize) -> &mut Wired {
        self.process(n).wired.as_mut().unwrap()
    }

    /// Passes an input to node `n`'s core, if it has one.
    pub(super) fn input(&mut self, n: usize, input: Input) {
        let now = self.now(n);
        let Some(wired) = &mut self.process(n).wired else { return };
        wired.core.handle(now, input);
        self.drive(n);
    }

    /// Restarts the actor from its durable state. Callers submit their writes again.
    pub(super) fn crash_actor(&mut self, n: usize) {
        let now = self.now(n);
        let core = &mut self.wired(n).core;
        *core = MultiCore::resume(core.shared.config.clone(), core.durable(), now);
        self.drive(n);
        self.reload(n);
        for (_, write) in std::mem::take(&mut self.process(n).writes) {
            let op = crate::migration::OpId(self.next_serial());
            self.process(n).writes.insert(op, write);
            self.submit(n, op);
        }
    }

    fn drive(&mut self, n: usize) {
        while let Some(output) = self.wired(n).core.poll_output() {
            match output {
                Output::RunOp { id, side } => self.run_write(n, id, side),
                Output::RunOpOnCached { id, base } => {
                    let base = base.as_ref().map(ring_of);
                    let now = self.now(n);
                    let delta = self.edit(n, id, base).and_then(|ring| ring.delta(base, now)).map(Value::new);
                    self.wired(n).core.handle(now, Input::OpOnCachedDone { id, delta });
                }
                Output::Reply { id, verdict: OpOutcome::Done } => self.reply(n, id, Ok(())),
                Output::Reply { id, verdict: OpOutcome::Failed(error) } => self.reply(n, id, Err(error.to_string())),
                Output::Task { id, side, task } => {
                    let delay = self.delay(1..20);
                    self.in_process(n, delay, move |fleet| fleet.run_task(n, id, side, task));
                }
                Output::View(view) => self.follow(n, view),
                Output::Corrections(corrections) => {
                    if let Some((_, value)) = self.wired(n).join.correct(corrections).pop() {
                        self.show(n, Some(ring_of(&value).clone()));
                    }
                }
                Output::Drained => self.exit(n),
                Output::Event(event) if self.trace.is_some() => {
                    println!("{:>8.3} event of {n}: {event:?}", self.at.as_secs_f64());
                }
                Output::Event(_) | Output::Parity { .. } => {}
            }
        }
        let wired = self.wired(n);
        let deadline = wired.core.next_deadline();
        let planned = wired.tick_at;
        if let Some(at) = self.earlier(deadline, planned) {
            self.wired(n).tick_at = Some(at);
            self.in_process(n, at - self.at, move |fleet| {
                if fleet.wired(n).tick_at.take_if(|planned| *planned == at).is_some() {
                    fleet.input(n, Input::Tick);
                }
            });
        }
    }

    fn run_task(&mut self, n: usize, id: TaskId, side: Side, task: Task) {
        if side == Side::B && !self.process(n).joined {
            return self.in_process(n, millis(10), move |fleet| fleet.run_task(n, id, side, task));
        }
        let mut result = self.reachable(n, side).and_then(|()| self.perform(n, side, task));
        let mut delay = self.delay(1..10);
        if self.answers_late(side) {
            delay = secs(2);
            result = Err(StoreError::Timeout { store: self.central_kind, after: delay });
        }
        self.in_process(n, delay, move |fleet| fleet.input(n, Input::TaskDone { id, result }));
    }

    fn perform(&mut self, n: usize, side: Side, task: Task) -> Result<TaskResult, StoreError> {
        let exists = self.stored(n, side).is_some();
        let gone = !exists && self.stored(n, side.other()).is_none() && self.reachable(n, side.other()).is_ok();
        let before = self.stored(n, side).filter(|_| matches!(task, Task::Merge { .. })).cloned().map(Value::new);
        Ok(match task {
            Task::Merge { key, .. } if gone => return Err(StoreError::Absent { key: key.to_string() }),
            Task::Merge { delta, .. } | Task::Restore { value: delta, .. } => {
                if side == Side::B {
                    self.merge_gossip(n, ring_of(&delta));
                } else {
                    let ring = self.central_with(n, ring_of(&delta));
                    if self.central.keys.get(RING) != Some(&ring) {
                        self.put_central(ring);
                    }
                }
                before.map_or(TaskResult::Done, |before| TaskResult::Value(Some(before)))
            }
            other => read(self.contents(n, side), &other, Value::new),
        })
    }

    /// Applies the core's new choice of primary store and mirror setting to node `n`. Reopens the watch after a flip.
    fn follow(&mut self, n: usize, view: View) {
        self.process(n).primary = view.primary;
        self.process(n).mirror = view.mirror_enabled;
        let wired = self.wired(n);
        wired.view = view;
        if wired.join.follow(view) {
            wired.watch = StoreWatch::default();
        }
        self.notify(n, view.primary);
    }

    /// Schedules a delivery if node `n` watches `side`.
    pub(super) fn notify(&mut self, n: usize, side: Side) {
        let Some(wired) = self.nodes[n].process.as_mut().and_then(|process| process.wired.as_mut()) else { return };
        if wired.view.primary != side || wired.join.is_held() || std::mem::replace(&mut wired.watch.pending, true) {
            return;
        }
        let generation = wired.view.generation;
        let delay = self.delay(if side == Side::A { 1..50 } else { 1..2 });
        self.in_process(n, delay, move |fleet| {
            if fleet.wired(n).view.generation == generation {
                fleet.wired(n).watch.pending = false;
                fleet.deliver(n, side);
            }
        });
    }

    fn deliver(&mut self, n: usize, side: Side) {
        let open = if side == Side::A { self.central.up && !self.wired(n).blind } else { self.process(n).joined };
        if !open {
            return;
        }
        let now = self.now(n);
        let at = self.at;
        let mut found = self.stored(n, side).cloned();
        let resets = if side == Side::A { self.central.restored } else { 0 };
        let wired = self.wired(n);
        let watch = &mut wired.watch;
        if std::mem::replace(&mut watch.resets, resets) != resets {
            watch.floor = watch.last.clone().flatten().map(|last| (last, at + RETENTION));
        }
        let floor = watch.floor.take().filter(|(_, until)| at < *until);
        watch.floor = floor.and_then(|(floor, until)| Some((found.get_or_insert_default().join(&floor, now)?, until)));
        wired.core.set_retains_lost(watch.floor.is_some(), now);
        if watch.last.replace(found.clone()).as_ref() == Some(&found) {
            return;
        }
        let (key, value) = (RING.into(), found.map(Value::new));
        let shown = wired.join.deliver(&key, value.clone(), now).as_ref().map(ring_of).cloned();
        self.show(n, shown);
        self.input(n, Input::Delivered { key, side, value });
    }

    fn show(&mut self, n: usize, ring: Option<Desc>) {
        self.wired(n).shown.clone_from(&ring);
        self.lifecycle_input(n, ring::Input::Observed { desc: ring.unwrap_or_default() });
    }

    /// Reads the ring once, as an application would. A Consul follower may return an old version.
    pub(super) fn read(&mut self, n: usize) -> Option<Desc> {
        let now = self.now(n);
        let view = self.wired(n).view;
        if view.waiting_for_runtime || self.reachable(n, view.primary).is_err() || !self.process(n).joined {
            return None;
        }
        let past = self.central.past(RING);
        let stale = view.primary == Side::A && self.central_kind == StoreName::CONSUL && self.central_slow;
        let found = if stale && !past.is_empty() && self.rng.random_bool(0.3) {
            past.get(self.rng.random_range(0..past.len()))
        } else {
            self.stored(n, view.primary)
        };
        let found = found.cloned().map(Value::new);
        let value = self.wired(n).core.read(now, &RING.into(), view.primary, found);
        self.drive(n);
        value.as_ref().map(ring_of).cloned()
    }

    /// Returns the gossip members that node `n` sees, including itself.
    pub(super) fn members(&self, n: usize) -> Vec<Peer> {
        let member = |n: usize| {
            let node = &self.nodes[n];
            let kind = match node.spec.kind {
                Kind::Wired if node.process.as_ref().unwrap().mirror => PeerKind::Reports(Mirroring::On),
                Kind::Wired => PeerKind::Reports(Mirroring::Off),
                Kind::Gossip => PeerKind::Reports(Mirroring::GossipOnly),
                Kind::Plain | Kind::GoPlain | Kind::GoWired => PeerKind::Foreign,
            };
            let name =
                if node.spec.kind.is_go() { format!("{}-{:08x}", node.id, node.starts) } else { node.id.to_string() };
            Peer { name, ip: Some([10, 0, 0, u8::try_from(n).unwrap()].into()), kind }
        };
        self.peers(n).into_iter().chain([n]).map(member).collect()
    }

    /// Reports the gossip members to the core, now and every second. Sometimes also reads the ring.
    pub(super) fn every_second(&mut self, n: usize) {
        self.input(n, Input::Members(self.members(n)));
        if self.rng.random_bool(0.1) {
            self.read(n);
        }
        self.in_process(n, secs(1), move |fleet| fleet.every_second(n));
    }
}
