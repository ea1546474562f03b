//! The nodes of the simulation, and its scheduler.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rand::RngExt as _;
use rand::rngs::SmallRng;

use super::storage::FakeHost;
use super::world::{KEY, Map, NODES, Report, World};
use crate::clock::Now;
use crate::kv::gossip;
use crate::kv::{CasAction, StoreName, Value};
use crate::migration::order::OrderRule;
use crate::migration::procedures::operation::{self, Attempt, UserWrite};
use crate::migration::procedures::task;
use crate::migration::shared::policy::Policy;
use crate::migration::tests::world::{millis, secs, to};
use crate::migration::{Input, MultiConfig, MultiCore, OpId, OpOutcome, Output, Side, Task, TaskId};

/// An operation gives up on a slow read of the other store, so either outcome must be safe.
const OPERATION_TIMEOUT_RATE: f64 = 0.25;

#[derive(Clone, Copy, Debug)]
pub(super) enum Change {
    Put(&'static str, u8),
    Remove(&'static str),
    Delete,
}

#[derive(Debug)]
struct Without(Option<OrderRule>);

impl Policy for Without {
    fn follows(&self, rule: OrderRule) -> bool {
        self.0 != Some(rule)
    }
}

type Request = Pin<Box<dyn Future<Output = ()>>>;

pub(super) struct Fleet {
    world: Arc<World>,
    cores: Vec<MultiCore>,
    /// The running requests, by the time at which they continue and by number.
    requests: BTreeMap<(Instant, u64), Request>,
    last_number: u64,
    /// The client's unanswered change.
    unanswered: Option<UserWrite>,
}

impl Fleet {
    pub(super) fn new(seed: u64, second: StoreName, without: Option<OrderRule>) -> Self {
        let world = World::new(seed, second);
        let core = |node| {
            let config = MultiConfig { own: format!("n{node}"), ..world.config.clone() };
            let mut core = MultiCore::new(config, world.now());
            core.shared.policy = Arc::new(Without(without));
            // Like canaries, the nodes flip and return at any moment.
            core.set_guided(true);
            core
        };
        let cores = (0..NODES).map(core).collect();
        let mut fleet = Self { world, cores, requests: BTreeMap::new(), last_number: 0, unanswered: None };
        // A flip follows the start of mirroring, by which time every node has its report in the record.
        fleet.wait(Duration::ZERO);
        fleet.settle();
        fleet
    }

    pub(super) fn random<T>(&self, draw: impl FnOnce(&mut SmallRng) -> T) -> T {
        self.world.random(draw)
    }

    /// Starts a flip or a rollback of one node.
    pub(super) fn flip_any(&mut self) {
        let node = self.random(|rng| rng.random_range(0..NODES));
        let store = self.world.config.name(self.cores[node].view().primary.other());
        self.input(node, Input::RuntimeLoaded(to(store)));
    }

    /// Makes a change through any node, and runs until its response has reached the client.
    pub(super) fn request(&mut self, change: Change) {
        let node = self.random(|rng| rng.random_range(0..NODES));
        let write = match change {
            Change::Put(name, number) => self.edit(move |map, now| map.insert(now, name, number)),
            Change::Remove(name) => self.edit(move |map, now| _ = map.remove(now, name)),
            Change::Delete => UserWrite::Delete,
        };
        let kind = write.kind();
        self.world.note(format!("CLIENT {change:?} through n{node}"));
        self.unanswered = Some(write);
        self.last_number += 1;
        self.input(node, Input::Op { id: OpId(self.last_number), key: KEY.into(), kind });
        let deadline = self.world.now().mono + secs(10);
        while self.unanswered.is_some() {
            assert!(self.world.now().mono < deadline, "an operation hangs\n{}", self.log());
            self.step();
        }
        self.world.advance(Duration::from_micros(5));
    }

    fn edit(&self, edit: impl Fn(&mut Map, Now) + Send + 'static) -> UserWrite {
        let world = self.world.clone();
        let callback = move |found: Option<&Value>| {
            let mut map = found.map(|found| found.downcast_ref::<Map>().unwrap().clone()).unwrap_or_default();
            edit(&mut map, world.now());
            CasAction::Write(Value::new(map))
        };
        UserWrite::Cas(Arc::new(Mutex::new(Box::new(callback))))
    }

    /// Runs until no request is left, and then for the longest retry delay.
    pub(super) fn settle(&mut self) {
        for _ in 0..2 {
            self.finish_requests();
            self.wait(millis(500));
        }
        assert!(self.cores.iter().all(|core| core.outbox_len() == 0), "{}", self.log());
        self.finish_requests();
    }

    /// Lets time pass at once. No request may be running.
    pub(super) fn wait(&mut self, time: Duration) {
        self.world.advance(time);
        (0..NODES).for_each(|node| self.input(node, Input::Tick));
    }

    /// Returns the entries in each central store and in each node's copy of gossip.
    pub(super) fn copies(&self) -> Vec<(String, Option<BTreeMap<String, u8>>)> {
        let World { central, gossip, .. } = &*self.world;
        let servers = if gossip.is_empty() { 2 } else { 1 };
        let central = (0..servers).map(|side| (format!("store {side}"), central.lock()[side].keys.get(KEY).cloned()));
        let gossip =
            gossip.iter().zip(0..).map(|(copy, n)| (format!("n{n}"), copy.lock().get(KEY).map(|one| one.value)));
        let entries =
            |value: Value| value.downcast_ref::<Map>().unwrap().iter().map(|(name, n)| (name.to_owned(), *n)).collect();
        central.chain(gossip).map(|(copy, value)| (copy, value.map(entries))).collect()
    }

    pub(super) fn log(&self) -> String {
        self.world.log.lock().join("\n")
    }

    fn finish_requests(&mut self) {
        while !self.requests.is_empty() {
            self.step();
        }
    }

    fn step(&mut self) {
        let Some(((at, number), mut request)) = self.requests.pop_first() else {
            return self.wait_for_timer();
        };
        self.world.advance(at.saturating_duration_since(self.world.now().mono).max(Duration::from_micros(1)));
        if request.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            self.requests.insert((*self.world.wakes_at.lock(), number), request);
        }

        (0..self.world.gossip.len()).for_each(|node| self.spread(node));
        let reports = std::mem::take(&mut *self.world.reports.lock());
        for Report { node, input } in reports {
            self.input(node, input);
        }
    }

    /// Runs the next timer of any core, because an operation waits although no request is running.
    fn wait_for_timer(&mut self) {
        let due = self.cores.iter().filter_map(MultiCore::next_deadline).min().expect("an operation hangs");
        self.wait(due.saturating_duration_since(self.world.now().mono));
    }

    fn spawn(&mut self, request: impl Future<Output = ()> + 'static) {
        self.last_number += 1;
        self.requests.insert((self.world.now().mono, self.last_number), Box::pin(request));
    }

    /// Sends the broadcasts of a node's copy of gossip, and passes its reports to the core.
    fn spread(&mut self, node: usize) {
        let outputs: Vec<_> = std::iter::from_fn(|| self.world.gossip[node].lock().poll_output()).collect();
        for output in outputs {
            match output {
                gossip::Output::Broadcast(broadcast) => {
                    for peer in (0..NODES).filter(|peer| *peer != node) {
                        let world = self.world.clone();
                        let payload = broadcast.payload.clone();
                        self.spawn(async move {
                            world.travel().await;
                            world.gossip[peer].lock().handle(world.now(), gossip::Input::UserMessage(payload));
                        });
                    }
                }
                gossip::Output::Discarded { key, change, removed_at, is_delete } if &*key == KEY => {
                    self.input(node, Input::Discarded { key, change, removed_at, is_delete });
                }
                gossip::Output::Amended { key, change } if &*key == KEY => {
                    self.input(node, Input::Amended { key, side: Side::B, delta: change });
                }
                _ => {}
            }
        }
    }

    fn input(&mut self, node: usize, input: Input) {
        let now = self.world.now();
        self.world.note(format!("{:?} n{node} {input:?}", now.unix));
        self.cores[node].handle(now, input);
        while let Some(output) = self.cores[node].poll_output() {
            match output {
                Output::RunOp { id, side } => self.start_operation(node, id, side),
                Output::Task { id, side, task } => self.start_task(node, id, side, task),
                Output::Reply { verdict, .. } => {
                    assert!(matches!(verdict, OpOutcome::Done), "{verdict:?}\n{}", self.log());
                    self.unanswered = None;
                }
                _ => {}
            }
        }
    }

    fn start_operation(&mut self, node: usize, id: OpId, side: Side) {
        let request = self.unanswered.clone().unwrap();
        let attempt = Attempt { id, side, key: KEY.into(), request, is_split: self.cores[node].is_split(side) };
        let host = FakeHost::new(&self.world, node, OPERATION_TIMEOUT_RATE);
        let world = self.world.clone();
        let intend = move |delta| world.report(node, Input::Intent { id, delta });
        let world = self.world.clone();
        self.spawn(async move {
            for input in operation::run(&host, attempt, intend).await.inputs {
                world.report(node, input);
            }
        });
    }

    fn start_task(&mut self, node: usize, id: TaskId, side: Side, task: Task) {
        self.world.note(format!("    starts {id:?} on {side:?}: {task:?}"));
        let host = FakeHost::new(&self.world, node, 0.0);
        let limit = self.cores[node].timeout_of(id);
        let world = self.world.clone();
        self.spawn(async move {
            let result = task::run(task, &host, side, limit).await;
            world.report(node, Input::TaskDone { id, result });
        });
    }
}
