//! A fleet of cores with a real ring, a migration record and clients that never stop writing, in virtual time.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::clock::Now;
use crate::kv::{LwwRegister, StoreError, StoreName, Value};
use crate::migration::tests::evidence::mirroring_peers;
use crate::migration::tests::stores::{Stores, unavailable};
use crate::migration::tests::world::{millis, secs};
use crate::migration::*;
use crate::ring::{Desc, Instance, InstanceState, RingOptions};

const RING: &str = "data/ring";
const KEYS: usize = 20;

/// The resolution of the simulation, and the time that a working store takes for a request.
const STEP: Duration = Duration::from_millis(50);
const STEPS_PER_SECOND: usize = 20;

/// The state of the old store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OldStore {
    Works,
    /// It refuses connections.
    Dead,
    /// Every request times out.
    Slow,
}

pub(super) struct Node {
    pub(super) core: MultiCore,
    /// The number of comparisons of all keys that the node has begun.
    pub(super) comparisons: usize,
    /// The runtime file, which the node reads once a second.
    pub(super) file: RuntimeMulti,
    ops: BTreeMap<OpId, Write>,
    requests: Vec<Request>,
}

struct Write {
    key: Arc<str>,
    delta: Value,
}

struct Request {
    sent: Instant,
    side: Side,
    work: Work,
}

enum Work {
    Op(OpId),
    Task { id: TaskId, task: Task },
}

pub(super) struct Fleet {
    pub(super) nodes: Vec<Node>,
    pub(super) stores: Stores,
    pub(super) old_store: OldStore,
    /// Whether values are written.
    pub(super) has_clients: bool,
    new_store: StoreName,
    pub(super) now: Now,
    steps: usize,
    last_op: u64,
}

fn name(number: usize) -> String {
    format!("node-{number}")
}

/// Returns a runtime file that has the mirror on.
pub(super) const fn reading(primary: StoreName) -> RuntimeMulti {
    RuntimeMulti { primary: Some(primary), mirror_enabled: Some(true) }
}

impl Node {
    fn start(number: usize, size: usize, new_store: StoreName, file: RuntimeMulti, now: Now) -> Self {
        let config = MultiConfig {
            own: name(number),
            secondary: new_store,
            seed: number as u64,
            prefixes: vec!["data/".to_owned()],
            record_key: Some("record".into()),
            rings: [(RING.to_owned(), RingOptions::default())].into(),
            joins: [RING.to_owned()].into(),
            wait_for_runtime: true,
            ..MultiConfig::default()
        };
        let mut core = MultiCore::new(config, now);
        if new_store == StoreName::MEMBERLIST {
            core.handle(now, Input::Members(mirroring_peers((0..size).map(name))));
        }
        core.handle(now, Input::RuntimeLoaded(file));
        Self { core, comparisons: 0, file, ops: BTreeMap::new(), requests: Vec::new() }
    }

    fn input(&mut self, input: Input, now: Now) {
        let mut inputs = VecDeque::from([input]);
        while let Some(input) = inputs.pop_front() {
            self.core.handle(now, input);
            while let Some(output) = self.core.poll_output() {
                match output {
                    Output::RunOp { id, side } => {
                        self.requests.retain(|request| !matches!(request.work, Work::Op(other) if other == id));
                        self.requests.push(Request { sent: now.mono, side, work: Work::Op(id) });
                    }
                    Output::RunOpOnCached { id, .. } => {
                        inputs.push_back(Input::OpOnCachedDone { id, delta: Some(self.ops[&id].delta.clone()) });
                    }
                    Output::Reply { id, .. } => _ = self.ops.remove(&id),
                    Output::Task { id, side, task } => {
                        // Only a comparison lists the secondary.
                        let lists_secondary = matches!(task, Task::List { .. }) && side != self.core.view().primary;
                        self.comparisons += usize::from(lists_secondary);
                        self.requests.push(Request { sent: now.mono, side, work: Work::Task { id, task } });
                    }
                    _ => {}
                }
            }
        }
    }
}

impl Fleet {
    /// Starts a fleet that mirrors to gossip, and runs it until every gate is open and no comparison is due.
    pub(super) fn ready_to_flip(size: usize) -> Self {
        Self::ready_to_flip_to(StoreName::MEMBERLIST, size)
    }

    pub(super) fn ready_to_flip_to(new_store: StoreName, size: usize) -> Self {
        let now = Now::read();
        let start = |number| Node::start(number, size, new_store, reading(StoreName::CONSUL), now);
        let nodes = (0..size).map(start).collect();
        let stores = Stores::default();
        let mut fleet =
            Self { nodes, stores, old_store: OldStore::Works, has_clients: true, new_store, now, steps: 0, last_op: 0 };
        fleet.run(secs(45));
        for node in &mut fleet.nodes {
            node.input(Input::ParityRequested { id: 0 }, fleet.now);
        }
        fleet.run(secs(3));
        for node in &fleet.nodes {
            let closed: Vec<_> = node.core.gates(fleet.now).into_iter().filter(|gate| !gate.open).collect();
            assert!(closed.is_empty(), "{closed:#?}");
        }
        fleet
    }

    /// Kills a node and starts it again, before the others miss it.
    pub(super) fn restart(&mut self, number: usize) {
        self.nodes[number] = Node::start(number, self.nodes.len(), self.new_store, self.nodes[number].file, self.now);
    }

    /// Names a primary in every node's runtime file, and starts counting comparisons.
    pub(super) fn order(&mut self, primary: StoreName) {
        for node in &mut self.nodes {
            node.file = reading(primary);
            node.comparisons = 0;
        }
    }

    /// Returns the number of nodes that read `side`.
    pub(super) fn readers(&self, side: Side) -> usize {
        self.nodes.iter().filter(|node| node.core.view().primary == side).count()
    }

    pub(super) fn run(&mut self, duration: Duration) {
        let end = self.now.mono + duration;
        while self.now.mono < end {
            self.now = self.now + STEP;
            self.steps += 1;
            (0..self.nodes.len()).for_each(|number| self.step(number));
        }
    }

    fn step(&mut self, number: usize) {
        let now = self.now;
        // The nodes' timers are spread evenly.
        let phase = self.steps + number * 7;
        self.respond(number);
        if phase.is_multiple_of(15 * STEPS_PER_SECOND) || self.steps == 1 {
            self.write(number, RING.into(), heartbeat(number, now));
        }
        if self.has_clients && phase.is_multiple_of(4) {
            let mut register = LwwRegister::default();
            register.set(now, self.last_op);
            self.write(number, format!("data/{}", (number + phase / 4) % KEYS).into(), Value::new(register));
        }

        let node = &mut self.nodes[number];
        if phase.is_multiple_of(STEPS_PER_SECOND) {
            node.input(Input::RuntimeLoaded(node.file), now);
            let side = node.core.view().primary;
            if side == Side::B || self.old_store == OldStore::Works {
                let value = self.stores[side].get(RING).cloned();
                node.input(Input::Delivered { key: RING.into(), side, value }, now);
            }
        } else if node.core.next_deadline().is_some_and(|deadline| deadline <= now.mono) {
            node.input(Input::Tick, now);
        }
    }

    fn write(&mut self, number: usize, key: Arc<str>, delta: Value) {
        self.last_op += 1;
        let id = OpId(self.last_op);
        let node = &mut self.nodes[number];
        node.ops.insert(id, Write { key: key.clone(), delta });
        node.input(Input::Op { id, key, kind: OpKind::Cas }, self.now);
    }

    /// Ends the node's requests that have had their time.
    fn respond(&mut self, number: usize) {
        let now = self.now;
        let timeout = millis(2000);
        let node = &mut self.nodes[number];
        for request in std::mem::take(&mut node.requests) {
            let Request { sent, side, .. } = request;
            let error = match if side == Side::A { self.old_store } else { OldStore::Works } {
                OldStore::Works => None,
                OldStore::Dead => Some(unavailable(StoreName::CONSUL)),
                OldStore::Slow if sent + timeout <= now.mono => Some(StoreError::timeout(StoreName::CONSUL, timeout)),
                OldStore::Slow => {
                    node.requests.push(request);
                    continue;
                }
            };
            let mut run = |task: &Task| error.clone().map_or_else(|| Ok(self.stores.answer(side, task, now)), Err);
            let input = match request.work {
                Work::Task { id, task } => Input::TaskDone { id, result: run(&task) },
                Work::Op(id) => {
                    let Some(Write { key, delta }) = node.ops.get(&id) else { continue };
                    let merge = Task::Merge { key: key.clone(), delta: delta.clone(), written_at: None };
                    Input::OpDone { id, side, result: run(&merge).map(|_| OpEffect::Written(delta.clone())) }
                }
            };
            node.input(input, now);
        }
    }
}

fn heartbeat(number: usize, now: Now) -> Value {
    let instance = Instance {
        addr: format!("{}:1", name(number)).into(),
        timestamp: now.unix_secs(),
        registered_timestamp: 1,
        state: InstanceState::Active,
        tokens: [(number as u32) << 20].into(),
        ..Instance::default()
    };
    Value::new(Desc { instances: [(name(number).into(), instance)].into_iter().collect(), ..Desc::default() })
}
