//! The nodes and stores of the simulation, and its scheduler.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::actor::Actor;
use crate::clock::Now;
use crate::kv::gossip::{self, GossipConfig, GossipStore};
use crate::kv::{Codecs, LwwMap, StoreKind, Value};
use crate::migration::order::OrderRule;
use crate::migration::shared::policy::Policy;
use crate::migration::tests::stores::Central;
use crate::migration::tests::world::{millis, secs, to};
use crate::migration::{Input, MultiConfig, MultiCore, OpId, OpKind, OpOutcome, Output, Side};

pub(super) const KEY: &str = "app/key";
const NODES: usize = 3;

pub(super) type Map = LwwMap<u8>;

#[derive(Clone, Copy, Debug)]
pub(super) enum Change {
    Put(&'static str, u8),
    Remove(&'static str),
    Delete,
}

/// The state that the running requests share.
pub(super) struct State {
    pub(super) now: Now,
    pub(super) central: [Central<Value>; 2],
    pub(super) keeps_tombstones: bool,
    /// Each node's copy, if side B is gossip.
    pub(super) gossip: Vec<GossipStore>,
    /// Results for the nodes' cores.
    pub(super) inputs: Vec<(usize, Input)>,
    /// The log, for failures.
    pub(super) log: Vec<String>,
    rng: SmallRng,
    /// When the request that was polled last can continue.
    wakes_at: Instant,
}

/// Waits for a random time, which is often long enough for several other requests.
pub(super) async fn travel(state: &RefCell<State>) {
    {
        let mut state = state.borrow_mut();
        let longest = [300, 300, 3000, 60_000][state.rng.random_range(0..4)];
        state.wakes_at = state.now.mono + Duration::from_micros(state.rng.random_range(10..longest));
    }
    let mut has_waited = false;
    std::future::poll_fn(|_| if std::mem::replace(&mut has_waited, true) { Poll::Ready(()) } else { Poll::Pending })
        .await;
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
    state: Rc<RefCell<State>>,
    cores: Vec<MultiCore>,
    second: StoreKind,
    /// The running requests, by the time at which they continue and by number.
    requests: BTreeMap<(Instant, u64), Request>,
    last_number: u64,
    /// The client's unanswered change.
    change: Option<Change>,
}

impl Fleet {
    pub(super) fn new(seed: u64, second: StoreKind, without: Option<OrderRule>) -> Self {
        let now = Now { unix: secs(1_800_000_000), ..Now::read() };
        let mut rng = SmallRng::seed_from_u64(seed);
        let codecs = Arc::new(Codecs::default());
        codecs.register("app/", Arc::new(Map::codec()));
        let copies = if second == StoreKind::Memberlist { NODES } else { 0 };
        let state = State {
            now,
            central: [Central::new(1), Central::new(1)],
            keeps_tombstones: rng.random(),
            gossip: (0..copies).map(|_| GossipStore::new(GossipConfig::default(), codecs.clone())).collect(),
            inputs: Vec::new(),
            log: Vec::new(),
            rng,
            wakes_at: now.mono,
        };
        // Without prefixes, no backfill or repair can hide a difference.
        let config = MultiConfig {
            secondary: second.into(),
            mirror_enabled: true,
            prefixes: Vec::new(),
            ..MultiConfig::default()
        };
        let core = |_| {
            let mut core = MultiCore::new(config.clone(), now);
            core.shared.policy = Arc::new(Without(without));
            core
        };
        let cores = (0..NODES).map(core).collect();
        Self {
            state: Rc::new(RefCell::new(state)),
            cores,
            second,
            requests: BTreeMap::new(),
            last_number: 0,
            change: None,
        }
    }

    pub(super) fn random<T>(&self, draw: impl FnOnce(&mut SmallRng) -> T) -> T {
        draw(&mut self.state.borrow_mut().rng)
    }

    /// Starts a flip or a rollback of one node.
    pub(super) fn flip_any(&mut self) {
        let node = self.random(|rng| rng.random_range(0..NODES));
        let store = if self.cores[node].view().primary == Side::A { self.second } else { StoreKind::Consul };
        self.input(node, Input::RuntimeLoaded(to(store)));
    }

    /// Makes a change through any node, and runs until its response has reached the client.
    pub(super) fn request(&mut self, change: Change) {
        let node = self.random(|rng| rng.random_range(0..NODES));
        let kind = if matches!(change, Change::Delete) { OpKind::Delete } else { OpKind::Cas };
        self.state.borrow_mut().log.push(format!("CLIENT {change:?} through n{node}"));
        self.change = Some(change);
        self.last_number += 1;
        self.input(node, Input::Op { id: OpId(self.last_number), key: KEY.into(), kind });
        while self.change.is_some() {
            self.step();
        }
        let mut state = self.state.borrow_mut();
        state.now = state.now + Duration::from_micros(5);
    }

    /// Runs until no request is left, and then for the longest retry delay.
    pub(super) fn settle(&mut self) {
        for _ in 0..2 {
            while !self.requests.is_empty() {
                self.step();
            }
            let later = self.state.borrow().now + millis(500);
            self.state.borrow_mut().now = later;
            (0..NODES).for_each(|node| self.input(node, Input::Tick));
        }
        assert!(self.cores.iter().all(|core| core.outbox_len() == 0));
    }

    /// Returns the entries in each central store and in each node's copy of gossip.
    pub(super) fn copies(&self) -> Vec<(String, Option<BTreeMap<String, u8>>)> {
        let state = self.state.borrow();
        let servers = if state.gossip.is_empty() { 2 } else { 1 };
        let central = (0..servers).map(|side| (format!("store {side}"), state.central[side].keys.get(KEY).cloned()));
        let gossip =
            state.gossip.iter().zip(0..).map(|(copy, n)| (format!("n{n}"), copy.get(KEY).map(|one| one.value)));
        let entries =
            |value: Value| value.downcast_ref::<Map>().unwrap().iter().map(|(name, n)| (name.to_owned(), *n)).collect();
        central.chain(gossip).map(|(copy, value)| (copy, value.map(entries))).collect()
    }

    pub(super) fn log(&self) -> String {
        self.state.borrow().log.join("\n")
    }

    fn step(&mut self) {
        let ((at, number), mut request) = self.requests.pop_first().expect("an operation hangs");
        let now = self.state.borrow().now;
        self.state.borrow_mut().now = now + at.saturating_duration_since(now.mono).max(Duration::from_micros(1));
        if request.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            self.requests.insert((self.state.borrow().wakes_at, number), request);
        }

        let copies = self.state.borrow().gossip.len();
        (0..copies).for_each(|node| self.spread(node));
        let inputs = std::mem::take(&mut self.state.borrow_mut().inputs);
        for (node, input) in inputs {
            self.input(node, input);
        }
    }

    fn spawn(&mut self, request: impl Future<Output = ()> + 'static) {
        self.last_number += 1;
        self.requests.insert((self.state.borrow().now.mono, self.last_number), Box::pin(request));
    }

    /// Sends the broadcasts of a node's copy of gossip, and passes its reports to the core.
    fn spread(&mut self, node: usize) {
        let outputs: Vec<_> = std::iter::from_fn(|| self.state.borrow_mut().gossip[node].poll_output()).collect();
        for output in outputs {
            match output {
                gossip::Output::Broadcast(broadcast) => {
                    for peer in (0..NODES).filter(|peer| *peer != node) {
                        let state = self.state.clone();
                        let payload = broadcast.payload.clone();
                        self.spawn(async move {
                            travel(&state).await;
                            let mut state = state.borrow_mut();
                            let now = state.now;
                            state.gossip[peer].handle(now, gossip::Input::UserMessage(payload));
                        });
                    }
                }
                gossip::Output::Discarded { key, change, removed_at, is_delete } => {
                    self.input(node, Input::Discarded { key, change, removed_at, is_delete });
                }
                gossip::Output::Amended { key, change } => {
                    self.input(node, Input::Amended { key, side: Side::B, delta: change });
                }
                _ => {}
            }
        }
    }

    fn input(&mut self, node: usize, input: Input) {
        let now = self.state.borrow().now;
        self.state.borrow_mut().log.push(format!("{:?} n{node} {input:?}", now.unix));
        self.cores[node].handle(now, input);
        while let Some(output) = self.cores[node].poll_output() {
            let actor = Actor { state: self.state.clone(), node };
            match output {
                Output::RunOp { id, side } => self.spawn(actor.operate(id, side, self.change.unwrap())),
                Output::Task { id, side, task } => {
                    self.state.borrow_mut().log.push(format!("    starts {id:?} on {side:?}: {task:?}"));
                    self.spawn(actor.run(id, side, task));
                }
                Output::Reply { verdict, .. } => {
                    assert!(matches!(verdict, OpOutcome::Done), "{verdict:?}");
                    self.change = None;
                }
                _ => {}
            }
        }
    }
}
