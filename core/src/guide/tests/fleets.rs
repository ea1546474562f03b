//! Guided migrations in virtual time: the migration tests' simulated nodes and stores, with the coordinator on top. As
//! between real nodes, decisions and responses travel through a central store and through lossy gossip.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use super::super::*;
use super::rest;
use crate::kv::{Mergeable as _, StoreKind};
use crate::migration::tests::world::{Node, World, millis, secs};
use crate::migration::{Input, Side};

/// How often a node checks whether it has reached its target stage.
const PERIOD: Duration = Duration::from_millis(500);

/// A member that has been silent for this long is considered dead.
const SILENT: Duration = Duration::from_secs(6);

/// How long a starting node waits to read the decisions from the stores.
const FIRST_LOOK: Duration = Duration::from_secs(15);

/// After this long without progress, the operator repeats the order on another node.
const AGAIN: Duration = Duration::from_secs(5);

/// Shorter than the production timeouts, which would leave most runs waiting.
const PATIENCE: Patience = Patience { prepare: Duration::from_secs(60), commit: Duration::from_secs(20) };

const STORES: (StoreKind, StoreKind) = (StoreKind::Consul, StoreKind::Memberlist);

/// The state of a guided migration on all nodes and stores.
#[derive(Default)]
pub(super) struct Guides {
    /// The decisions in the central store.
    pub(super) server: Chain,
    pub(super) members: Vec<Member>,
    /// The operator's target stage and canary nodes.
    wish: Option<(Stage, Vec<usize>)>,
    ordered: Duration,
    /// The node that issues the decision with this number crashes.
    pub(super) deadly: Option<u64>,
}

#[derive(Default)]
pub(super) struct Member {
    /// The decisions in this node's gossip store.
    gossip: Chain,
    /// All decisions known to this node.
    known: Chain,
    answers: BTreeMap<usize, (u64, Ack)>,
    heard: BTreeMap<usize, Duration>,
    /// The state persisted on this node's disk.
    follower: Follower,
    begun: Duration,
    looked: bool,
    leads: bool,
    leader: Leader,
    waits: Vec<String>,
    /// The node receives no decisions until this time.
    pub(super) deaf_until: Duration,
}

pub(super) type Shared = Rc<RefCell<Guides>>;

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
        guides.members.resize_with(world.nodes.len(), Member::default);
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

impl Guides {
    /// Schedules an operator who orders the fleet to `goal` and keeps retrying.
    pub(super) fn wish(shared: &Shared, world: &mut World, at: Duration, goal: Stage, first: Vec<usize>) {
        let shared = shared.clone();
        world.plan(at, move |_| {
            let mut guides = shared.borrow_mut();
            (guides.wish, guides.ordered) = (Some((goal, first)), Duration::ZERO);
        });
    }

    fn turn(&mut self, world: &mut World, n: usize) {
        if !world.nodes[n].alive {
            // The state on disk survives the restart.
            let follower = std::mem::take(&mut self.members[n].follower);
            let deaf_until = self.members[n].deaf_until;
            let known = follower.memory().map(|memory| Chain::from(vec![memory.epoch.clone()])).unwrap_or_default();
            self.members[n] = Member { follower, known, begun: world.at, deaf_until, ..Member::default() };
            return;
        }
        self.gossip(world, n);
        if world.nodes[n].go.is_some() {
            return self.by_hand(world, n);
        }
        self.look(world, n);
        self.apply(world, n);
        self.answer(world, n);
        if self.members[n].leads {
            self.lead(world, n);
        }
    }

    fn gossip(&mut self, world: &mut World, n: usize) {
        let now = world.now();
        self.members[n].heard.insert(n, world.at);
        for peer in world.reached(n) {
            let (chain, answers) = (self.members[n].gossip.clone(), self.members[n].answers.clone());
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
        heard.iter().filter(|(_, at)| world.at - **at < SILENT).map(|(node, _)| *node).collect()
    }

    /// Applies the decisions that have reached node `n`.
    fn look(&mut self, world: &World, n: usize) {
        let member = &mut self.members[n];
        if world.at < member.deaf_until {
            return;
        }
        if world.consul.up {
            let _ = member.known.join(&self.server, world.now());
        }
        let _ = member.known.join(&member.gossip.clone(), world.now());
        member.looked |= world.consul.up || world.at - member.begun > FIRST_LOOK;
        if let Some((id, epoch)) = member.known.latest() {
            member.follower.see(id, epoch);
        }
    }

    fn apply(&self, world: &mut World, n: usize) {
        let member = &self.members[n];
        if !member.looked {
            return;
        }
        let stage = member.follower.target(&name(n)).unwrap_or(Stage::Wired);
        let (runtime, node) = (stage.runtime(STORES.0, STORES.1), &world.nodes[n]);
        if node.view.waiting_for_runtime || node.file != runtime {
            world.runtime(n, runtime);
        }
    }

    fn answer(&mut self, world: &World, n: usize) {
        let now = world.now_of(n);
        let status = world.nodes[n].core.status(now);
        let member = &mut self.members[n];
        if !member.looked || status.waiting_for_runtime {
            return;
        }
        let said = member.answers.get(&n);
        let ack = Ack { leads: member.leads, ..Ack::of(&member.follower, &name(n), &status, &[], STORES) };
        let is_said = |said: &&(u64, Ack)| Ack { unix_ms: 0, ..said.1.clone() } == ack;
        if said.filter(is_said).is_none() {
            let number = said.map_or(0, |(number, _)| *number).max(world.at.as_millis() as u64) + 1;
            member.answers.insert(n, (number, Ack { unix_ms: now.unix_millis(), ..ack }));
        }
    }

    fn fleet(&self, world: &World, n: usize) -> Fleet {
        let (mut fleet, seen) = (Fleet::default(), self.seen(world, n));
        let gone = self.members[n].heard.keys().filter(|node| !seen.contains(node) && world.nodes[**node].go.is_none());
        fleet.gone = gone.map(|node| name(*node)).collect();
        for node in seen {
            if world.nodes[node].go.is_some() {
                fleet.others.insert(name(node));
            } else {
                fleet.nodes.insert(name(node), self.members[n].answers.get(&node).map(|(_, ack)| ack.clone()));
            }
        }
        fleet
    }

    fn lead(&mut self, world: &mut World, n: usize) {
        let (fleet, now) = (self.fleet(world, n), world.now().mono);
        let member = &mut self.members[n];
        let latest = member.known.latest().map(|(id, epoch)| (id.clone(), epoch.clone()));
        let Some((id, latest)) = latest.filter(|(_, latest)| latest.issuer == name(n)) else {
            member.leads = false;
            return;
        };
        match member.leader.decide((&id, &latest), &fleet, PATIENCE, now) {
            Next::Done => member.leads = false,
            Next::Watch => member.waits.clear(),
            Next::Wait(waits) => member.waits = waits,
            Next::Issue(epoch) => _ = self.issue(world, n, &id, *epoch),
        }
    }

    fn issue(&mut self, world: &mut World, n: usize, follows: &EpochId, epoch: Epoch) -> Result<(), String> {
        let (now, member) = (world.now(), &mut self.members[n]);
        let epoch = Epoch { issuer: name(n), unix_ms: world.now_of(n).unix_millis(), ..epoch };
        if world.consul.up {
            if self.server.latest().is_some_and(|(id, _)| id > follows) {
                return Err("somebody else has decided something meanwhile".to_owned());
            }
            let _ = self.server.join(&member.known, now);
            self.server.push(epoch.clone());
        }
        let number = epoch.number;
        member.known.push(epoch);
        let _ = member.gossip.join(&member.known.clone(), now);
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
        self.look(world, n);
        let fleet = self.fleet(world, n);
        let (id, epoch) = match self.members[n].known.latest() {
            Some((id, latest)) if !latest.is_released() => (id.clone(), aim((id, latest), goal)?),
            latest => {
                let here = |ack: &Ack| ack.stage == Stage::Wired;
                if !fleet.nodes.values().all(|ack| ack.as_ref().is_some_and(here)) {
                    return Err("a move begins where all nodes are".to_owned());
                }
                let id = latest.map(|(id, _)| id.clone()).unwrap_or_default();
                let first = Epoch { number: id.number + 1, previous: id.hash.clone(), ..rest(Stage::Wired, goal) };
                (id, first)
            }
        };
        let canary = (!first.is_empty()).then(|| first.iter().copied().map(name).collect());
        // The operator confirms that the Go nodes' files are updated manually. `by_hand` does that at each stage.
        let has_others = world.nodes.iter().any(|node| node.go.is_some());
        let overrides = has_others.then(|| ("others".to_owned(), "by hand".to_owned())).into_iter().collect();
        self.issue(world, n, &id, Epoch { canary, soak_ms: 10_000, overrides, ..epoch })?;
        (self.members[n].leads, self.members[n].leader) = (world.nodes[n].alive, Leader::default());
        Ok(())
    }

    /// Returns whether all nodes are at `stage` with no further transition under way.
    pub(super) fn rests_at(&self, world: &World, stage: Stage) -> bool {
        let runtime = stage.runtime(STORES.0, STORES.1);
        let is_there = |(node, member): (&Node, &Member)| {
            let latest = member.follower.memory().map(|memory| &memory.epoch);
            !node.alive
                || node.go.is_some()
                || (node.file == runtime
                    && !node.view.waiting_for_runtime
                    && latest.is_some_and(|epoch| (epoch.stage, &epoch.step) == (stage, &Step::Rest)))
        };
        !self.members.iter().any(|member| member.leads) && world.nodes.iter().zip(&self.members).all(is_there)
    }

    fn give_orders(&mut self, world: &mut World) {
        let Some((goal, first)) = self.wish.clone() else { return };
        let is_led = self.members.iter().any(|member| member.leads);
        if is_led || self.rests_at(world, goal) || (!self.ordered.is_zero() && world.at - self.ordered < AGAIN) {
            return;
        }
        self.ordered = world.at;
        let able = |n: &usize| world.nodes[*n].alive && world.nodes[*n].go.is_none() && self.members[*n].looked;
        let able: Vec<usize> = (0..world.nodes.len()).filter(able).collect();
        if let Some(n) = able.get(world.upto(able.len() as u64 * 1000).as_secs() as usize % able.len().max(1)) {
            // A rejected order is retried later.
            let _ = self.order(world, *n, goal, &first);
        }
    }

    /// Edits the runtime file of a node that does not follow decisions, as the command instructs the operator to.
    fn by_hand(&self, world: &mut World, n: usize) {
        let known = self.members.iter().filter_map(|member| member.follower.memory());
        let Some(latest) = known.max_by_key(|memory| memory.id.number) else { return };
        let runtime = latest.epoch.stage.runtime(STORES.0, STORES.1);
        if latest.epoch.step == Step::Rest && world.nodes[n].file != runtime {
            world.runtime(n, runtime);
        }
    }

    /// Runs without faults until the fleet has settled at `stage`.
    pub(super) fn arrive(shared: &Shared, world: &mut World, stage: Stage) {
        world.consul.up = true;
        for node in &mut world.nodes {
            (node.replica.down, node.replica.cut, node.replica.part) = (false, false, 0);
        }
        let end = world.at + secs(600);
        while !shared.borrow().rests_at(world, stage) {
            if world.at > end {
                let guides = shared.borrow();
                let waits: Vec<_> = guides.members.iter().map(|member| &member.waits).collect();
                let latest = guides.members[0].known.latest();
                return world.violations.push(format!("stuck: {stage} is not reached; {latest:?}; {waits:?}"));
            }
            world.run_until(world.at + millis(500));
        }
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
