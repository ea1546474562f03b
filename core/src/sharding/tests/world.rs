//! A fleet of shard machines in simulated time, with gossip, lease stores, a fenced database and injected faults.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::moves::{self, Strikes};
use super::transfers::{Fetch, Progress, Transfers};
use super::{Store, is_backed};
use crate::claims::Board;
use crate::claims::lease_record::Lane;
use crate::clock::Now;
use crate::kv::Mergeable as _;
use crate::sharding::rules::Rule;
use crate::sharding::*;
use crate::test_support::shard_history::History;

pub(super) const LEASE: Duration = Duration::from_secs(4);
pub(super) const SHARDS: u32 = 8;
const GOSSIP_INTERVAL: Duration = Duration::from_millis(500);
pub(super) const DEATH_TIMEOUT: Duration = Duration::from_secs(6);
/// The names of the lease stores. The third is a mistaken second.
pub(super) const STORES: [&str; 3] = ["a", "b", "b"];

pub(super) const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

enum Event {
    Tick,
    Input(Input),
    /// The node sends its heartbeat and its board to all peers, and evaluates their health.
    Round,
    Gossip {
        from: Arc<str>,
        heartbeat: Option<i64>,
        board: Board,
    },
    /// A request reaches the store, even if its sender has died or given up.
    Apply(u64, usize, Request),
    Reply(u64, Side, Lane, Response),
    Fetch {
        shard: u32,
        run: u64,
        fetch: Box<Fetch>,
    },
    Work {
        shard: u32,
        run: u64,
    },
    /// A write reaches the database, even if its sender has died.
    Write {
        shard: u32,
        run: u64,
        epoch: u64,
        value: u64,
    },
    Finish {
        shard: u32,
        run: u64,
        clean: bool,
    },
}

/// The application's task for one shard.
struct App {
    run: u64,
    epoch: u64,
    value: u64,
    writing: bool,
    stopping: bool,
    is_fetching: bool,
    reason: Option<StopReason>,
}

#[derive(Default)]
pub(super) struct Node {
    pub(super) machine: Option<ShardMachine>,
    /// The instance's id. A test may change it while the node is down.
    pub(super) id: Arc<str>,
    /// Whether the node has no seeds, and so starts without its peers' claims.
    pub(super) seedless: bool,
    /// The node's lease stores, as indices into `World::stores`.
    pub(super) stores: Vec<usize>,
    /// Whether the node has balancing switched off.
    pub(super) places_by_count: bool,
    /// Like `store_cut_until`, for each store alone.
    pub(super) cut_from_until: [Duration; 3],
    pub(super) ordered: Vec<Result<(), String>>,
    /// The shards that fail to load here.
    pub(super) unloadable: BTreeSet<u32>,
    /// The speed of the node's clock, in thousandths of true time.
    pub(super) rate: u32,
    /// How much longer than `World::death_timeout` this node takes to detect a crash.
    pub(super) detection_lag: Duration,
    pub(super) catching_up: bool,
    pub(super) paused_until: Duration,
    /// Until when the node's shards have a backlog, which shrinks by a tell a second.
    pub(super) backlog_until: Duration,
    /// Until when they are inside a handler.
    pub(super) busy_until: Duration,
    /// The shards that turn new work away.
    pub(super) closed: BTreeSet<u32>,
    pub(super) hung_until: Duration,
    pub(super) store_cut_until: Duration,
    pub(super) store_slow_until: Duration,
    pub(super) isolated_until: Duration,
    /// Until when a firewall blocks connections to message ports, to and from the node.
    pub(super) inbound_blocked_until: Duration,
    pub(super) outbound_blocked_until: Duration,
    pub(super) starts: Vec<(u32, Origin)>,
    /// The reasons for the node's plans.
    pub(super) log: Vec<String>,
    pub(super) events: Vec<ShardingEvent>,
    /// The shards whose last run here was stopped in order to restart in place.
    suspended: BTreeSet<u32>,
    life: u64,
    board: Board,
    heard: BTreeMap<Arc<str>, (i64, Duration)>,
    last_round: Duration,
    tick_at: Duration,
    lease_until: Duration,
    pending: BTreeSet<u64>,
    apps: BTreeMap<u32, App>,
}

impl Node {
    pub(super) fn local(&self, time: Duration) -> Duration {
        time * self.rate / 1000
    }

    fn true_time(&self, local: Duration) -> Duration {
        local * 1000 / self.rate
    }
}

pub(super) struct World {
    pub(super) now: Duration,
    pub(super) nodes: Vec<Node>,
    pub(super) stores: [Store; 3],
    /// If set, faults strike at the steps of a move.
    pub(super) strikes: Option<Strikes>,
    pub(super) history: History,
    pub(super) rng: StdRng,
    pub(super) config: Config,
    pub(super) removed: Option<Rule>,
    /// Whether requests and replies get lost, writes arrive late, and stops hang.
    pub(super) unreliable: bool,
    /// Whether the store rejects writes.
    pub(super) store_is_full: bool,
    /// How long the ring takes to detect a crash.
    pub(super) death_timeout: Duration,
    /// The numbers of store requests and of published claims.
    pub(super) requests: usize,
    pub(super) publications: usize,
    /// The shards that resumed from a node's own state, although another node had run them meanwhile.
    pub(super) stale_resumptions: Vec<u32>,
    /// The cost that each shard charges per sample. Shards are not sampled while this is empty.
    pub(super) costs: Vec<u64>,
    /// If set, shards hand over states.
    pub(super) transfers: Option<Transfers>,
    /// The node that last started each shard.
    last_starters: BTreeMap<u32, usize>,
    queue: BTreeMap<(Duration, u64), (usize, u64, Event)>,
    serial: u64,
    origin: Now,
}

impl World {
    pub(super) fn new(seed: u64, nodes: usize, leases: bool) -> Self {
        Self {
            now: Duration::ZERO,
            nodes: (0..nodes)
                .map(|node| Node { id: format!("n{node}").into(), rate: 1000, stores: vec![0], ..Node::default() })
                .collect(),
            stores: Default::default(),
            strikes: None,
            history: History::default(),
            rng: StdRng::seed_from_u64(seed),
            config: Config {
                name: format!("table-{seed}"),
                ring: "ring".to_owned(),
                shards: SHARDS,
                own: Peer::new("", ""),
                incarnation: 0,
                weight: Some(1),
                lease: leases.then_some(LEASE),
                lease_stores: Vec::new(),
                epoch_base: 0,
                handoff_timeout: ms(if leases { 12_000 } else { 30_000 }),
                max_wait: ms(10_000),
                stop_in_minority: false,
                stop_before_lapse: true,
                stuck: crate::sharding::StuckPolicy::DEFAULT,
                message_port: None,
                balance_round: None,
            },
            removed: None,
            unreliable: false,
            store_is_full: false,
            death_timeout: DEATH_TIMEOUT,
            requests: 0,
            publications: 0,
            stale_resumptions: Vec::new(),
            costs: Vec::new(),
            transfers: None,
            last_starters: BTreeMap::new(),
            queue: BTreeMap::new(),
            serial: 0,
            origin: Now::read(),
        }
    }

    /// Returns a fleet in which every shard runs.
    pub(super) fn settled(seed: u64, nodes: usize, leases: bool) -> Self {
        Self::new(seed, nodes, leases).started()
    }

    /// Starts all nodes, and waits until every shard runs.
    pub(super) fn started(mut self) -> Self {
        (0..self.nodes.len()).for_each(|node| self.start(node));
        self.advance(ms(6000));
        self.check_settled().unwrap();
        self
    }

    pub(super) fn start(&mut self, node: usize) {
        let local = self.nodes[node].local(self.now);
        let Node { id, stores, places_by_count, seedless, unloadable, life, rate, .. } =
            std::mem::take(&mut self.nodes[node]);
        let own = Peer::new(id.clone(), format!("n{node}:80"));
        let lease_stores = stores.iter().map(|store| STORES[*store].to_owned()).collect();
        let balance_round = self.config.balance_round.filter(|_| !places_by_count);
        let config = Config { own, lease_stores, balance_round, incarnation: self.rng.random(), ..self.config.clone() };
        let machine = Some(ShardMachine::new(local, config).without(self.removed));
        let seed =
            self.nodes.iter().find(|peer| !seedless && peer.machine.is_some() && self.now >= peer.isolated_until);
        let (board, heard) = seed.map(|seed| (seed.board.clone(), seed.heard.clone())).unwrap_or_default();
        let life = life + 1;
        let last_round = self.now;
        let first = Input::Board(board.clone());
        self.nodes[node] = Node {
            machine,
            id,
            stores,
            places_by_count,
            seedless,
            unloadable,
            life,
            rate,
            last_round,
            board,
            heard,
            ..Node::default()
        };
        self.input(node, first);
        self.schedule(Duration::ZERO, node, Event::Round);
    }

    /// Kills the node and starts it again at once.
    pub(super) fn restart(&mut self, node: usize) {
        self.kill(node);
        self.start(node);
    }

    /// Checks that the store holds only the table and one session for each running node.
    pub(super) fn check_keys(&self) -> Result<(), String> {
        let running = self.nodes.iter().filter(|node| node.machine.is_some()).count();
        let is_clean = self.stores[0].0.len() == self.config.lease.map_or(0, |_| running + 1);
        is_clean.then_some(()).ok_or_else(|| format!("{running} nodes run, but the store has {:?}", self.stores[0]))
    }

    /// Checks that the current table backs every valid lease, and that no node takes its store for the wrong one.
    pub(super) fn check_leases(&self) -> Result<(), String> {
        for (index, node) in self.nodes.iter().enumerate() {
            let Some(leases) = node.machine.as_ref().and_then(ShardMachine::leases) else { continue };
            let mut held = self.history.held_by(index).into_iter().filter(|_| node.local(self.now) < node.lease_until);
            if let Some(shard) = held.find(|shard| !is_backed(&self.stores, leases, *shard)) {
                return Err(format!("node {index} holds shard {shard} without a lease at {:?}", self.now));
            }
            if let Some(refusal) = &leases.refusal {
                return Err(format!("node {index} refuses the table at {:?}: {refusal:?}", self.now));
            }
        }
        Ok(())
    }

    pub(super) fn kill(&mut self, node: usize) {
        for shard in self.history.held_by(node) {
            self.history.end(self.now, node, shard);
        }
        let node = &mut self.nodes[node];
        node.machine = None;
        node.life += 1;
        node.apps.clear();
    }

    pub(super) fn input(&mut self, node: usize, input: Input) {
        self.schedule(Duration::ZERO, node, Event::Input(input));
    }

    /// Makes one of the node's shards panic. Without leases, its unacknowledged write is lost with it.
    pub(super) fn crash_shard(&mut self, node: usize) {
        if let Some((&shard, app)) = self.nodes[node].apps.iter().next() {
            let run = app.run;
            if self.config.lease.is_none() {
                // Only an epoch can fence a write that arrives after the next owner has loaded the shard.
                self.queue.retain(|_, (.., event)| !matches!(event, Event::Write { run: of, .. } if *of == run));
            }
            self.schedule(Duration::ZERO, node, Event::Finish { shard, run, clean: false });
        }
    }

    pub(super) fn advance(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some(entry) = self.queue.first_entry().filter(|entry| entry.key().0 <= end) {
            let ((at, _), (node, life, event)) = entry.remove_entry();
            self.now = at;
            self.dispatch(node, life, event);
        }
        self.now = end;
    }

    pub(super) fn machine(&mut self, node: usize) -> &mut ShardMachine {
        self.nodes[node].machine.as_mut().unwrap()
    }

    pub(super) fn status(&self, node: usize) -> ShardingStatus {
        self.nodes[node].machine.as_ref().unwrap().status()
    }

    pub(super) fn summary(&self, node: usize) -> Summary {
        self.nodes[node].machine.as_ref().unwrap().summary()
    }

    /// Returns the number of running shards. A shard that runs on two nodes counts twice.
    pub(super) fn running(&self) -> usize {
        (0..self.nodes.len()).map(|node| self.history.held_by(node).len()).sum()
    }

    /// Checks that every shard runs once, and that all nodes route to it.
    pub(super) fn check_settled(&self) -> Result<(), String> {
        let machines = || self.nodes.iter().filter_map(|node| node.machine.as_ref());
        let routes_to = |machine: &ShardMachine, node: usize| {
            let table = machine.table();
            let id = &self.nodes[node].id;
            self.history.held_by(node).iter().all(|shard| table.owner_of_shard(*shard).is_some_and(|one| one.id == *id))
        };
        let is_right = |machine: &ShardMachine| {
            machine.summary().settled && (0..self.nodes.len()).all(|node| routes_to(machine, node))
        };
        if self.running() == self.config.shards as usize && machines().all(is_right) {
            return Ok(());
        }
        let states: Vec<_> = machines().map(|machine| (machine.summary(), machine.status())).collect();
        Err(format!("not settled, with {} shards running: {states:?}", self.running()))
    }

    pub(super) fn random(&mut self, most_millis: u64) -> Duration {
        ms(self.rng.random_range(1..=most_millis))
    }

    fn is_unlucky(&mut self, chance: f64) -> bool {
        self.unreliable && self.rng.random_bool(chance)
    }

    fn schedule(&mut self, delay: Duration, node: usize, event: Event) -> u64 {
        self.schedule_for(delay, node, self.nodes[node].life, event)
    }

    fn schedule_for(&mut self, delay: Duration, node: usize, life: u64, event: Event) -> u64 {
        self.serial += 1;
        self.queue.insert((self.now + delay, self.serial), (node, life, event));
        self.serial
    }

    fn dispatch(&mut self, index: usize, life: u64, event: Event) {
        let now = self.now;
        let node = &mut self.nodes[index];
        let is_app = matches!(event, Event::Fetch { .. } | Event::Work { .. } | Event::Finish { .. });
        let resumes = if is_app { node.paused_until.max(node.hung_until) } else { node.paused_until };
        match event {
            Event::Apply(id, store, request) => {
                let side = request.side;
                let step = moves::step_of(&self.stores[store], &request);
                let (lane, response) = match request.operation {
                    Operation::Write { .. } if self.store_is_full => {
                        (request.lane, Response::Failed("full".to_owned()))
                    }
                    _ => (request.lane, self.stores[store].apply(request)),
                };
                self.requests += 1;
                if response != Response::Conflict && step.is_some_and(|step| moves::strike(self, index, step)) {
                    return;
                }
                if matches!(lane, Lane::Own(_)) && self.is_unlucky(0.005) {
                    // The node is paused with the reply to its renewal unread.
                    self.nodes[index].paused_until = now + self.random(12_000);
                    self.schedule_for(Duration::ZERO, index, life, Event::Reply(id, side, lane, response));
                } else if !self.is_unlucky(0.03) {
                    let delay = self.store_delay(index);
                    self.schedule_for(delay, index, life, Event::Reply(id, side, lane, response));
                }
            }
            Event::Write { shard, run, epoch, value } => {
                let is_stored = self.history.write(shard, epoch, value);
                if let Some(app) = node.apps.get_mut(&shard).filter(|app| app.run == run) {
                    app.value += u64::from(is_stored);
                    app.writing = false;
                }
            }
            _ if life != node.life || node.machine.is_none() => {}
            event if now < resumes => _ = self.schedule(resumes - now, index, event),
            Event::Tick if now < node.tick_at => {}
            Event::Tick => self.step(index, None),
            Event::Input(input) => self.step(index, Some(input)),
            Event::Reply(id, side, lane, response) => {
                if node.pending.remove(&id) {
                    self.step(index, Some(Input::Store(side, lane, response)));
                }
            }
            Event::Round => self.round(index),
            Event::Gossip { from, heartbeat, board } => {
                node.heard.extend(heartbeat.map(|heartbeat| (from, (heartbeat, now))));
                if node.board.join(&board, self.origin + now).is_some() {
                    let board = node.board.clone();
                    self.step(index, Some(Input::Board(board)));
                }
            }
            Event::Fetch { shard, run, fetch } => {
                let is_held = self.config.lease.is_none() || node.local(now) < node.lease_until;
                if is_held && node.apps.get(&shard).is_some_and(|app| app.run == run && app.is_fetching) {
                    self.continue_fetch(index, shard, run, *fetch);
                }
            }
            Event::Work { shard, run } => {
                let is_held = self.config.lease.is_none() || node.local(now) < node.lease_until;
                let Some(app) = node.apps.get_mut(&shard).filter(|app| app.run == run && !app.stopping) else { return };
                if is_held && !std::mem::replace(&mut app.writing, true) {
                    let write = Event::Write { shard, run, epoch: app.epoch, value: app.value + 1 };
                    let most = if self.is_unlucky(0.02) { 8000 } else { 20 };
                    let delay = self.random(most);
                    self.schedule(delay, index, write);
                }
                self.schedule(ms(400), index, Event::Work { shard, run });
            }
            Event::Finish { shard, run, clean } => match node.apps.get(&shard).filter(|app| app.run == run) {
                Some(app) if clean && (app.writing || app.is_fetching) => {
                    _ = self.schedule(ms(20), index, Event::Finish { shard, run, clean });
                }
                Some(app) => {
                    if let Some(reason) = app.reason.as_ref().filter(|_| clean && self.transfers.is_some()) {
                        let local = node.local(now);
                        node.machine.as_mut().unwrap().offer_state(local, shard, Ok(run.to_string().into()), reason);
                    }
                    node.closed.remove(&shard);
                    node.apps.remove(&shard);
                    self.history.end(now, index, shard);
                    self.step(index, Some(Input::Stopped { shard, clean }));
                }
                None => {}
            },
        }
    }

    fn continue_fetch(&mut self, index: usize, shard: u32, run: u64, fetch: Fetch) {
        match self.fetch(index, shard, fetch) {
            Progress::After(delay, fetch) => {
                _ = self.schedule(delay, index, Event::Fetch { shard, run, fetch: fetch.into() });
            }
            Progress::Serve => self.begin_work(index, shard, run),
            Progress::Returned => {
                self.nodes[index].apps.remove(&shard);
                self.history.end(self.now, index, shard);
                self.input(index, Input::Stopped { shard, clean: true });
            }
        }
    }

    fn begin_work(&mut self, index: usize, shard: u32, run: u64) {
        self.nodes[index].apps.get_mut(&shard).unwrap().is_fetching = false;
        self.input(index, Input::Serving(shard));
        self.schedule(Duration::ZERO, index, Event::Work { shard, run });
    }

    fn round(&mut self, index: usize) {
        let now = self.now;
        let node = &mut self.nodes[index];
        // Like the real ring, do not count the time for which this node was paused against its peers' heartbeats.
        let paused = (now - std::mem::replace(&mut node.last_round, now)).saturating_sub(GOSSIP_INTERVAL);
        node.heard.values_mut().for_each(|(_, at)| *at += paused);
        let heartbeat = now.as_secs() as i64 / 2;
        node.heard.insert(node.id.clone(), (heartbeat, now));
        let pulses = node.heard.iter().map(|(peer, (heartbeat, at))| {
            (
                peer.clone(),
                Pulse { heartbeat: *heartbeat, healthy: now < *at + self.death_timeout + node.detection_lag },
            )
        });
        let ring = RingView {
            instances: pulses.collect(),
            joined: true,
            catching_up: node.catching_up,
            alone: node.seedless && node.heard.len() == 1,
            ..RingView::default()
        };
        if now >= node.hung_until {
            let local = node.local(now);
            node.machine.as_mut().unwrap().handle(local, Input::Alive);
        }
        self.gossip(index, Some(heartbeat));
        self.schedule(GOSSIP_INTERVAL, index, Event::Round);
        self.step(index, Some(Input::Ring(ring)));
    }

    /// Sends node `from`'s board to the peers that it can reach. A periodic round, which carries a `heartbeat`, always
    /// arrives. A third of the other messages are lost.
    fn gossip(&mut self, from: usize, heartbeat: Option<i64>) {
        for to in (0..self.nodes.len()).filter(|to| *to != from) {
            let is_isolated = |node: usize| self.now < self.nodes[node].isolated_until;
            if is_isolated(from) == is_isolated(to) && (heartbeat.is_some() || self.rng.random_bool(0.67)) {
                let delay = self.random(200);
                let board = self.nodes[from].board.clone();
                self.schedule(delay, to, Event::Gossip { from: self.nodes[from].id.clone(), heartbeat, board });
            }
        }
    }

    fn store_delay(&mut self, node: usize) -> Duration {
        self.random(if self.now < self.nodes[node].store_slow_until { 900 } else { 10 })
    }

    fn step(&mut self, index: usize, input: Option<Input>) {
        let now = self.now;
        let node = &mut self.nodes[index];
        let local = node.local(now);
        let machine = node.machine.as_mut().unwrap();
        input.into_iter().for_each(|input| machine.handle(local, input));
        if !self.costs.is_empty() {
            machine.observe(local, |shard| Sample { cost: Some(self.costs[shard as usize]), ..Sample::default() });
        }
        let tells = node.backlog_until.saturating_sub(now).as_secs() as usize;
        machine.observe_backlogs(|_| Backlog {
            tells,
            has_requests: false,
            has_work: tells > 0 || now < node.busy_until,
        });
        machine.step(local);
        let outputs: Vec<_> = std::iter::from_fn(|| machine.poll_output()).collect();
        let deadline = machine.next_deadline();
        let has_left = machine.summary().left.is_some();
        let tick_at = node.true_time(deadline).max(now) + Duration::from_micros(1);
        if tick_at != std::mem::replace(&mut node.tick_at, tick_at) {
            self.schedule(tick_at - now, index, Event::Tick);
        }
        outputs.into_iter().for_each(|output| self.perform(index, output));
        if has_left {
            // A leaving node flushes its broadcasts.
            self.gossip(index, Some(now.as_secs() as i64 / 2));
            self.kill(index);
        }
    }

    fn perform(&mut self, index: usize, output: Output) {
        self.serial += 1;
        let now = self.now;
        let id = self.serial;
        let node = &mut self.nodes[index];
        match output {
            Output::Start { shard, origin, .. } if node.unloadable.contains(&shard) => {
                node.starts.push((shard, origin));
                for input in
                    [Input::Failed(shard, "failed to load: no disk".to_owned()), Input::Stopped { shard, clean: false }]
                {
                    self.schedule(ms(50), index, Event::Input(input));
                }
            }
            Output::Start { shard, epoch, origin } => {
                let follows_peer = self.last_starters.insert(shard, index) != Some(index);
                if node.suspended.remove(&shard)
                    && follows_peer
                    && matches!(&origin, Origin::Released(peer) if peer.id == node.id)
                {
                    self.stale_resumptions.push(shard);
                }
                let value = self.history.begin(now, index, shard, epoch);
                node.apps.insert(
                    shard,
                    App { run: id, epoch, value, writing: false, stopping: false, is_fetching: true, reason: None },
                );
                node.starts.push((shard, origin.clone()));
                if self.transfers.is_none() {
                    return self.begin_work(index, shard, id);
                }
                let fetch = Fetch::Search(self.machine(index).plan_search(shard, epoch, &origin)).into();
                self.schedule(Duration::ZERO, index, Event::Fetch { shard, run: id, fetch });
            }
            Output::Stop(shard, _) | Output::Cancel(shard) => {
                if matches!(&output, Output::Stop(_, StopReason::Handoff(peer)) if peer.id == node.id) {
                    node.suspended.insert(shard);
                }
                let clean = matches!(output, Output::Stop(..));
                let Some(app) = node.apps.get_mut(&shard) else { return };
                app.stopping = true;
                app.is_fetching &= clean;
                app.reason = if let Output::Stop(_, reason) = output { Some(reason) } else { None };
                let run = app.run;
                if !clean {
                    self.history.end(now, index, shard);
                }
                let most = if self.is_unlucky(0.03) { 10_000 } else { 300 };
                let delay = self.random(most);
                self.schedule(delay, index, Event::Finish { shard, run, clean });
            }
            Output::LeaseUntil(until) => {
                node.lease_until = until;
                self.history.extend_lease(now, index, node.true_time(until));
            }
            Output::Publish(change) => {
                self.publications += 1;
                change.apply(&mut node.board, self.origin + now);
                let board = node.board.clone();
                self.input(index, Input::Board(board));
                self.input(index, Input::Published(Ok(())));
                self.gossip(index, None);
            }
            Output::Store(request) => {
                node.pending.insert(id);
                let store = node.stores[request.side as usize];
                let is_cut = now < node.store_cut_until.max(node.cut_from_until[store]);
                self.schedule(
                    LEASE / 4,
                    index,
                    Event::Reply(id, request.side, request.lane, Response::Failed("timeout".to_owned())),
                );
                if !is_cut && !self.is_unlucky(0.02) {
                    let delay = if self.is_unlucky(0.02) { self.random(10_000) } else { self.store_delay(index) };
                    self.schedule(delay, index, Event::Apply(id, store, request));
                }
            }
            Output::Event(event) => node.events.push(event),
            Output::Ordered(_, result) => node.ordered.push(result),
            Output::Probe(Endpoint { peer, incarnation, .. }) => {
                let from = &self.nodes[index];
                let is_open = |to: &Node| {
                    to.machine.is_some()
                        && now >= to.inbound_blocked_until.max(to.paused_until).max(from.outbound_blocked_until)
                        && (now < to.isolated_until) == (now < from.isolated_until)
                };
                let is_reached = self.nodes.iter().any(|to| to.id == peer.id && is_open(to));
                let result = if is_reached { Ok(()) } else { Err("timeout".to_owned()) };
                let delay = ms(if is_reached { 10 } else { 3000 });
                self.schedule(delay, index, Event::Input(Input::Probed { incarnation, result }));
            }
            Output::Planned { reason, .. } => node.log.push(reason),
            Output::CalledOff(_, reason) => node.log.push(reason.to_owned()),
            Output::Admit(shard, Admission::All) => _ = node.closed.remove(&shard),
            Output::Admit(shard, _) => _ = node.closed.insert(shard),
            Output::Favour(_) | Output::Hurry(_) | Output::Losses(_) | Output::Table(_) => {}
        }
    }
}
