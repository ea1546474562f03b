//! Guided migrations in virtual time: the migration tests' simulated nodes and stores, with the coordinator on top. As
//! between real nodes, decisions and responses travel through a central store and through lossy gossip.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::super::*;
use super::{STORES, config, order};
use crate::kv::Mergeable as _;
use crate::migration::tests::world::{Node, World, millis, secs};
use crate::migration::{Input, Side};
use crate::swim::{self, Trailer};
use crate::test_support::members::alive;

/// How often a node checks whether it has reached its target stage.
const PERIOD: Duration = Duration::from_millis(500);

/// A member that has been silent for this long is considered dead.
const DEAD_AFTER: Duration = Duration::from_secs(6);

/// How long a starting node waits to read the decisions from the stores.
const INITIAL_READ_TIMEOUT: Duration = Duration::from_secs(15);

/// After this long without progress, the operator repeats the order on another node.
const ORDER_RETRY: Duration = Duration::from_secs(5);

/// Step timeouts. They are shorter than the production ones, which would leave most runs waiting.
const PATIENCE: Patience = Patience { prepare: Duration::from_secs(60), commit: Duration::from_secs(20) };

/// The state of a guided migration on all nodes and stores.
#[derive(Default)]
pub(super) struct Coordinators {
    /// The decisions in the central store.
    pub(super) server: Chain,
    pub(super) members: Vec<Member>,
    /// The operator's target stage and canary nodes.
    wish: Option<(Stage, Vec<usize>)>,
    ordered: Duration,
    /// The number of a decision whose issuer crashes when it issues that decision.
    pub(super) deadly: Option<u64>,
}

pub(super) struct Member {
    coordinator: Coordinator,
    /// The decisions in this node's gossip store.
    gossip: Chain,
    answers: BTreeMap<usize, (u64, Ack)>,
    heard: BTreeMap<usize, Duration>,
    begun: Duration,
    /// The node receives no decisions until this time.
    pub(super) deaf_until: Duration,
}

impl Member {
    fn new(n: usize, saved: Follower, begun: Duration) -> Self {
        Self {
            coordinator: Coordinator::new(CoordinatorConfig { patience: PATIENCE, ..config(&name(n)) }, saved),
            gossip: Chain::default(),
            answers: BTreeMap::new(),
            heard: BTreeMap::new(),
            begun,
            deaf_until: Duration::ZERO,
        }
    }
}

pub(super) type Shared = Rc<RefCell<Coordinators>>;

fn name(n: usize) -> String {
    format!("node-{n}")
}

/// Returns the node's phase: 0 uses only the old store, 1 writes both, 2 reads the new one, 3 has dropped the old one.
fn phase(node: &Node) -> Option<usize> {
    let is_known = node.alive && node.go.is_none() && !node.view.waiting_for_runtime;
    is_known.then_some(match (node.view.primary, node.view.mirror_enabled) {
        (Side::A, false) => 0,
        (Side::A, true) => 1,
        (Side::B, true) => 2,
        (Side::B, false) => 3,
    })
}

/// Installs a coordinator on every node, including nodes that join later.
pub(super) fn guide(world: &mut World) -> Shared {
    let shared = Shared::default();
    let again = shared.clone();
    world.plan(Duration::ZERO, move |world| turn(world, again));
    shared
}

fn turn(world: &mut World, shared: Shared) {
    {
        let mut guides = shared.borrow_mut();
        let joined = guides.members.len()..world.nodes.len();
        guides.members.extend(joined.map(|n| Member::new(n, Follower::default(), Duration::ZERO)));
        (0..world.nodes.len()).for_each(|n| guides.turn(world, n));
        guides.give_orders(world);
    }
    let phases = world.nodes.iter().filter_map(phase);
    let (least, most) = phases.fold((3, 0), |(least, most), phase| (least.min(phase), most.max(phase)));
    if most > least + 1 {
        world.violations.push(format!("at {:?} nodes are in phases {least} to {most}", world.at));
    }
    world.plan(world.at + PERIOD, move |world| turn(world, shared));
}

impl Coordinators {
    /// Schedules an operator who orders the fleet to `goal` and keeps retrying.
    pub(super) fn schedule_order(shared: &Shared, world: &mut World, at: Duration, goal: Stage, first: Vec<usize>) {
        let shared = shared.clone();
        world.plan(at, move |_| {
            let mut guides = shared.borrow_mut();
            guides.wish = Some((goal, first));
            guides.ordered = Duration::ZERO;
        });
    }

    fn turn(&mut self, world: &mut World, n: usize) {
        if !world.nodes[n].alive {
            // The state on disk survives the restart.
            let Member { coordinator, deaf_until, .. } = &self.members[n];
            let saved = coordinator.follower().clone();
            self.members[n] = Member { deaf_until: *deaf_until, ..Member::new(n, saved, world.at) };
            return;
        }
        self.gossip(world, n);
        if world.nodes[n].go.is_some() {
            return self.edit_runtime_file(world, n);
        }
        let members = self.member_list(world, n);
        self.members[n].coordinator.observe(&members, world.now().mono);
        self.poll_decisions(world, n);
        self.apply(world, n);
        self.answer(world, n);
        if self.members[n].coordinator.leads() {
            self.lead(world, n);
        }
    }

    fn gossip(&mut self, world: &mut World, n: usize) {
        let now = world.now();
        self.members[n].heard.insert(n, world.at);
        for peer in world.reached(n) {
            let chain = self.members[n].gossip.clone();
            let answers = self.members[n].answers.clone();
            let there = &mut self.members[peer];
            there.heard.insert(n, world.at);
            let _ = there.gossip.join(&chain, now);
            for (node, answer) in answers {
                if there.answers.get(&node).is_none_or(|known| known.0 < answer.0) {
                    there.answers.insert(node, answer);
                }
            }
        }
        let seen = crate::migration::tests::evidence::mirroring_peers(self.seen(world, n).into_iter().map(name));
        if world.nodes[n].go.is_none() {
            world.input(n, Input::Members(seen));
        }
    }

    /// Returns the nodes that node `n` considers alive.
    fn seen(&self, world: &World, n: usize) -> Vec<usize> {
        let heard = &self.members[n].heard;
        heard.iter().filter(|(_, at)| world.at - **at < DEAD_AFTER).map(|(node, _)| *node).collect()
    }

    /// Returns the live members as node `n` sees them, sorted by name.
    fn member_list(&self, world: &World, n: usize) -> Arc<[Arc<swim::Member>]> {
        let trailer = Trailer { own_types: true, ..Trailer::default() }.around(&Bytes::new());
        let member = |node: usize| swim::Member {
            announced: if world.nodes[node].go.is_some() { Bytes::new() } else { trailer.clone() },
            ..alive(&name(node), world.now().mono)
        };
        let mut members: Vec<_> = self.seen(world, n).into_iter().map(member).map(Arc::new).collect();
        members.sort_by(|one, other| one.name.cmp(&other.name));
        members.into()
    }

    /// Delivers the decisions that have reached node `n`.
    fn poll_decisions(&mut self, world: &mut World, n: usize) {
        let member = &mut self.members[n];
        if world.at < member.deaf_until {
            return;
        }
        if world.consul.up || world.at - member.begun > INITIAL_READ_TIMEOUT {
            member.coordinator.set_loaded();
        }
        for chain in world.consul.up.then_some(&self.server).into_iter().chain([&member.gossip]) {
            if let Some(settings) = member.coordinator.adopt(chain, world.now()).and_then(|new| new.last_settings) {
                configure(world, n, settings);
            }
        }
    }

    fn apply(&mut self, world: &mut World, n: usize) {
        let coordinator = &mut self.members[n].coordinator;
        coordinator.set_file(Stage::Wired.runtime(STORES.0, STORES.1));
        if let Some(settings) = coordinator.settings() {
            configure(world, n, settings);
        }
    }

    fn answer(&mut self, world: &World, n: usize) {
        let now = world.now_of(n);
        let member = &mut self.members[n];
        if member.coordinator.acknowledge(&world.nodes[n].core.status(now), &[], now) {
            let last = member.answers.get(&n).map_or(0, |(number, _)| *number);
            let number = last.max(world.at.as_millis() as u64) + 1;
            member.answers.insert(n, (number, member.coordinator.ack().unwrap().clone()));
        }
    }

    fn fleet(&mut self, world: &World, n: usize) -> Fleet {
        let members = self.member_list(world, n);
        let Member { coordinator, answers, .. } = &mut self.members[n];
        let mut fleet = coordinator.observe_fleet(&members, world.now().mono);
        for (node, (_, ack)) in answers {
            fleet.nodes.entry(name(*node)).and_modify(|known| *known = Some(ack.clone()));
        }
        coordinator.compare_nodes(&mut fleet);
        fleet
    }

    fn lead(&mut self, world: &mut World, n: usize) {
        let fleet = self.fleet(world, n);
        let coordinator = &mut self.members[n].coordinator;
        let Ok((id, latest)) = coordinator.confirm_lead() else { return };
        // The comparison before the seal is not simulated. `tests/migration/guided_gates.rs` covers it.
        if let Some(proposal) = coordinator.step((&id, &latest), &fleet, world.now().mono)
            && let Err(error) = self.issue(world, n, proposal)
        {
            self.members[n].coordinator.not_recorded(&error);
        }
    }

    fn issue(&mut self, world: &mut World, n: usize, proposal: Proposal) -> Result<(), String> {
        let now = world.now_of(n);
        let member = &mut self.members[n];
        let number = proposal.epoch.number;
        let decision = member.coordinator.sign(proposal, now);
        if world.consul.up {
            decision.merge_into(&mut self.server, now)?;
        }
        member.coordinator.recorded(&decision, now);
        let _ = member.gossip.join(decision.chain(), now);
        if self.deadly.is_some_and(|deadly| deadly <= number) {
            self.deadly = None;
            world.tally.fault("leader killed over a decision");
            world.kill(n);
            let back = world.at + secs(1) + world.upto(15_000);
            world.plan(back, move |world| start(world, n));
        }
        Ok(())
    }

    /// Orders the fleet to `goal` through node `n`.
    pub(super) fn order(&mut self, world: &mut World, n: usize, goal: Stage, first: &[usize]) -> Result<(), String> {
        self.poll_decisions(world, n);
        let fleet = self.fleet(world, n);
        let coordinator = &self.members[n].coordinator;
        let back = coordinator.chain().latest().is_some_and(|(_, latest)| goal < latest.stage);
        let canary = first.iter().copied().map(name).collect();
        // The operator confirms that the Go nodes' files are updated manually. `edit_runtime_file` does that at each stage.
        let has_others = world.nodes.iter().any(|node| node.go.is_some());
        let overrides = has_others.then(|| ("others".to_owned(), "by hand".to_owned())).into_iter().collect();
        let order = Order { back, canary, soak_ms: 10_000, overrides, ..order(goal) };
        let proposal = coordinator.propose(order, &fleet, &world.nodes[n].core.status(world.now_of(n)))?;
        proposal.check_start(&fleet).map_err(|reason| format!("{reason:?}"))?;
        self.issue(world, n, proposal)?;
        if world.nodes[n].alive {
            self.members[n].coordinator.take_lead();
        }
        Ok(())
    }

    /// Returns whether all nodes are at `stage` with no further transition under way.
    pub(super) fn rests_at(&self, world: &World, stage: Stage) -> bool {
        let runtime = stage.runtime(STORES.0, STORES.1);
        let is_there = |(node, member): (&Node, &Member)| {
            let latest = member.coordinator.follower().persisted().map(|persisted| &persisted.epoch);
            !node.alive
                || node.go.is_some()
                || (node.file == runtime
                    && !node.view.waiting_for_runtime
                    && latest.is_some_and(|epoch| (epoch.stage, &epoch.step) == (stage, &Step::Rest)))
        };
        !self.members.iter().any(|member| member.coordinator.leads())
            && world.nodes.iter().zip(&self.members).all(is_there)
    }

    fn give_orders(&mut self, world: &mut World) {
        let Some((goal, first)) = self.wish.clone() else { return };
        let is_led = self.members.iter().any(|member| member.coordinator.leads());
        if is_led || self.rests_at(world, goal) || (!self.ordered.is_zero() && world.at - self.ordered < ORDER_RETRY) {
            return;
        }
        self.ordered = world.at;
        let able = |n: &usize| {
            world.nodes[*n].alive && world.nodes[*n].go.is_none() && self.members[*n].coordinator.is_loaded()
        };
        let able: Vec<usize> = (0..world.nodes.len()).filter(able).collect();
        if let Some(n) = able.get(world.upto(able.len() as u64 * 1000).as_secs() as usize % able.len().max(1)) {
            // A rejected order is retried later.
            let _ = self.order(world, *n, goal, &first);
        }
    }

    /// Edits the runtime file of a node that does not follow decisions, as the command instructs the operator to.
    fn edit_runtime_file(&self, world: &mut World, n: usize) {
        let known = self.members.iter().filter_map(|member| member.coordinator.follower().persisted());
        let Some(latest) = known.max_by_key(|persisted| persisted.id.number) else { return };
        let runtime = latest.epoch.stage.runtime(STORES.0, STORES.1);
        if latest.epoch.step == Step::Rest && world.nodes[n].file != runtime {
            world.runtime(n, runtime);
        }
    }

    /// Runs without faults until the fleet has settled at `stage`.
    pub(super) fn arrive(shared: &Shared, world: &mut World, stage: Stage) {
        world.consul.up = true;
        for node in &mut world.nodes {
            node.replica.down = false;
            node.replica.cut = false;
            node.replica.part = 0;
        }
        let end = world.at + secs(600);
        while !shared.borrow().rests_at(world, stage) {
            if world.at > end {
                let guides = shared.borrow();
                let waits: Vec<_> = guides.members.iter().map(|member| member.coordinator.waits()).collect();
                let latest = guides.members[0].coordinator.chain().latest();
                return world.violations.push(format!("stuck: {stage} is not reached; {latest:?}; {waits:?}"));
            }
            world.run_until(world.at + millis(500));
        }
    }
}

/// Passes the coordinator's settings to the multi store of node `n`.
fn configure(world: &mut World, n: usize, settings: MirrorSettings) {
    let node = &mut world.nodes[n];
    node.core.set_guided(settings.guided);
    node.core.set_retired(settings.retired);
    if node.view.waiting_for_runtime || node.file != settings.runtime {
        world.runtime(n, settings.runtime);
    }
}

/// Restarts a dead node. Its coordinator determines which store it reads.
pub(super) fn start(world: &mut World, n: usize) {
    if !world.nodes[n].alive {
        let config = crate::migration::tests::scenarios::config();
        let config = crate::migration::MultiConfig { wait_for_runtime: true, seed: n as u64, ..config };
        world.boot(n, config, secs(1_000_000));
    }
}
