//! A fleet of cores over two simulated stores, in virtual time, with a checker that knows every acknowledged write.
//!
//! - this module: time and events
//! - `nodes`: the cores and their callers
//! - `restarts`: crashes, shutdowns and restarts
//! - `readers`: watches
//! - `consul`, `gossip`: access to the two stores, and their failure modes
//! - `tasks`: the cores' background work
//! - `go`: Go nodes, which mirror by overwriting
//! - `invariants`: the invariant checker and run statistics

mod consul;
mod fault;
mod go;
mod gossip;
mod invariants;
mod nodes;
mod readers;
mod restarts;
mod tasks;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

pub(crate) use self::fault::Fault;
pub(crate) use self::go::Go;
pub(crate) use self::invariants::{PROPAGATION_BOUND, Stats};
pub(crate) use self::nodes::{Node, UserOp};
pub(crate) use self::restarts::{Death, Static};
use super::super::*;
use super::map::{Entry, Map};
use super::stores::{Central, Keys, read, unavailable};
use crate::clock::Now;
use crate::kv::{StoreError, StoreName};

pub(crate) const RING: &str = "collectors/ring";

/// The number of recent values that stale watch responses choose from.
const HISTORY: usize = 5;

/// A simulation event.
enum SimEvent {
    Tick(usize),
    Heartbeat(usize, Duration),
    In(usize, u64, Input),
    Done {
        at: Call,
        side: Side,
        result: Result<OpEffect, StoreError>,
    },
    CasRead {
        at: Call,
        attempt: u32,
    },
    CasWrite {
        at: Call,
        attempt: u32,
        index: u64,
        key: Arc<str>,
        value: Map,
        delta: Map,
    },
    OnGossip(Call),
    Exec {
        node: usize,
        life: u64,
        id: TaskId,
        side: Side,
        task: Task,
    },
    Gossip(usize, Arc<str>, Map),
    GossipDelete(usize, Arc<str>, u64),
    PushPull(usize),
    /// A newly started node requests a peer's full state.
    Join(usize),
    /// A node receives the current runtime file after its process or actor has started.
    Reload(usize, u64),
    Watch {
        node: usize,
        generation: u64,
        side: Side,
        key: Arc<str>,
        value: Option<Map>,
    },
    /// A watch on the central store reads its key again.
    Reread {
        node: usize,
        generation: u64,
        key: Arc<str>,
    },
    GoWrite {
        node: usize,
        index: u64,
        value: Map,
    },
    GoMirror(usize),
    Do(Box<dyn FnOnce(&mut World)>),
}

/// One execution of a caller's operation.
#[derive(Clone, Copy)]
struct Call {
    node: usize,
    life: u64,
    id: OpId,
    run: u64,
}

pub(crate) struct World {
    pub(crate) rng: SmallRng,
    start: Now,
    pub(crate) at: Duration,
    queue: BTreeMap<(Duration, u64), SimEvent>,
    order: u64,
    pub(crate) nodes: Vec<Node>,
    pub(crate) consul: Central<Map>,
    fault: Fault,
    /// The share of Consul responses that arrive 1 to 30 s late, per thousand.
    pub(crate) late_permille: u32,
    /// The share of Consul watch responses that carry a stale value, per thousand.
    pub(crate) stale_permille: u32,
    acked: BTreeMap<Arc<str>, BTreeMap<Arc<str>, Acked>>,
    removed: BTreeSet<Arc<str>>,
    deleted_keys: BTreeSet<Arc<str>>,
    pub(crate) violations: Vec<String>,
    /// How long the run continues after the faults end: first with writes, then without.
    pub(crate) calm: [Duration; 2],
    pub(crate) tally: Stats,
    /// Whether all writes have stopped.
    quiet: bool,
    steps: u64,
}

/// An entry whose write was acknowledged to a caller.
#[derive(Clone, Copy)]
struct Acked {
    entry: Entry,
    at: Duration,
    by: usize,
    /// The writer was killed before the entry could reach both stores, so one store is enough.
    lone: bool,
}

pub(crate) fn secs(s: u64) -> Duration {
    Duration::from_secs(s)
}

pub(crate) fn millis(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

pub(crate) fn to(primary: StoreName) -> RuntimeMulti {
    RuntimeMulti { primary: Some(primary), mirror_enabled: None }
}

pub(crate) fn mirror(on: bool) -> RuntimeMulti {
    RuntimeMulti { primary: None, mirror_enabled: Some(on) }
}

impl World {
    pub(crate) fn new(seed: u64, nodes: usize, fault: Fault, config: &MultiConfig) -> Self {
        let mut world = Self {
            rng: SmallRng::seed_from_u64(seed),
            start: Now::read(),
            at: Duration::ZERO,
            queue: BTreeMap::new(),
            order: 0,
            nodes: Vec::new(),
            consul: Central::new(HISTORY),
            fault,
            late_permille: 0,
            stale_permille: 0,
            acked: BTreeMap::new(),
            removed: BTreeSet::new(),
            deleted_keys: BTreeSet::new(),
            violations: Vec::new(),
            calm: [secs(40), secs(110)],
            tally: Stats { runs: 1, ..Stats::default() },
            quiet: false,
            steps: 0,
        };
        // Timestamps are microseconds of virtual time. Start the clock well above zero.
        world.start.unix = secs(1_000_000);
        for n in 0..nodes {
            world.join_fleet(MultiConfig { seed: seed ^ n as u64, ..config.clone() });
        }
        world
    }

    pub(crate) fn now(&self) -> Now {
        self.start + self.at
    }

    /// Returns the time on node `n`'s clock.
    pub(crate) fn now_of(&self, n: usize) -> Now {
        let mut now = self.now();
        let (ahead, behind) = self.nodes[n].clock;
        now.unix = now.unix + ahead - behind;
        now
    }

    /// Returns a timestamp from node `n`'s clock.
    pub(crate) fn stamp(&mut self, n: usize) -> u64 {
        self.order += 1;
        u64::try_from(self.now_of(n).unix.as_micros()).unwrap() + self.order % 7
    }

    /// A random time of at most this many milliseconds.
    pub(crate) fn upto(&mut self, ms: u64) -> Duration {
        millis(if ms == 0 { 0 } else { self.rng.random_range(0..=ms) })
    }

    fn push(&mut self, after: Duration, event: SimEvent) {
        self.order += 1;
        self.queue.insert((self.at + after, self.order), event);
    }

    pub(crate) fn plan(&mut self, at: Duration, action: impl FnOnce(&mut Self) + 'static) {
        self.push(at.saturating_sub(self.at), SimEvent::Do(Box::new(action)));
    }

    /// Makes every node write its own ring entry once per `period`.
    pub(crate) fn heartbeats(&mut self, period: Duration) {
        for n in 0..self.nodes.len() {
            self.heartbeats_of(n, period);
        }
    }

    pub(crate) fn heartbeats_of(&mut self, n: usize, period: Duration) {
        let first = period.mul_f64(self.rng.random_range(0.0..1.0));
        self.push(first, SimEvent::Heartbeat(n, period));
    }

    pub(crate) fn run_until(&mut self, end: Duration) {
        while let Some(entry) = self.queue.first_entry().filter(|entry| entry.key().0 <= end) {
            let ((at, _), event) = entry.remove_entry();
            self.at = at;
            self.step(event);
            self.steps += 1;
            if self.steps.is_multiple_of(32) {
                self.check_nothing_lost();
            }
        }
        self.at = end;
        self.check_nothing_lost();
    }

    fn step(&mut self, event: SimEvent) {
        match event {
            SimEvent::Tick(n) => {
                self.nodes[n].tick_at = None;
                self.input(n, Input::Tick);
            }
            SimEvent::Heartbeat(n, period) => self.heartbeat(n, period),
            SimEvent::In(n, life, input) if self.nodes[n].life == life => self.input(n, input),
            SimEvent::In(..) => {}
            SimEvent::Done { at, side, result } => {
                if self.runs(at) {
                    self.input(at.node, Input::OpDone { id: at.id, side, result });
                }
            }
            SimEvent::CasRead { at, attempt } => self.cas_read(at, attempt),
            SimEvent::CasWrite { at, attempt, index, key, value, delta } => {
                self.cas_write(at, attempt, index, &key, value, delta);
            }
            SimEvent::OnGossip(at) => self.on_gossip(at),
            SimEvent::Exec { node, life, id, side, task } => self.exec(node, life, id, side, task),
            SimEvent::Gossip(n, key, delta) => self.receive(n, &key, &delta),
            SimEvent::GossipDelete(n, key, at) => self.receive_delete(n, &key, at),
            SimEvent::PushPull(n) => {
                self.push_pull(n);
                self.push(secs(5), SimEvent::PushPull(n));
            }
            SimEvent::Join(n) => self.join_gossip(n),
            SimEvent::Reload(n, life) => {
                if self.nodes[n].life == life {
                    self.input(n, Input::RuntimeLoaded(self.nodes[n].file));
                }
            }
            SimEvent::Watch { node, generation, side, key, value } => {
                self.watch_item(node, generation, side, key, value);
            }
            SimEvent::Reread { node, generation, key } => self.reread(node, generation, key),
            SimEvent::GoWrite { node, index, value } => self.go_write(node, index, value),
            SimEvent::GoMirror(n) => self.go_mirror(n),
            SimEvent::Do(action) => action(self),
        }
    }

    fn runs(&self, at: Call) -> bool {
        let node = &self.nodes[at.node];
        node.life == at.life && node.ops.get(&at.id).is_some_and(|op| op.run == at.run)
    }

    /// Returns the value that node `n` would read from `side`.
    pub(crate) fn raw(&self, n: usize, side: Side, key: &str) -> Option<Map> {
        self.contents(n, side).get(key).cloned()
    }

    fn contents(&self, n: usize, side: Side) -> &Keys<Map> {
        if side == Side::A { &self.consul.keys } else { &self.nodes[n].replica.keys }
    }
}
