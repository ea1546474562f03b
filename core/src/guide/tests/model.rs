//! An exhaustive model check of event orderings. Nodes see decisions late or never, and crash and restart with or
//! without their disk. There are two leaders, one of which wants a rollback, and possibly no Consul to arbitrate.
//!
//! Every node and leader is a [`Coordinator`]. The model allows more than real nodes do: a leader may continue from
//! another leader's decision without a new order, and without seeing a majority.
//!
//! In every state, live nodes must be at most one stage apart, and all nodes must be able to reach the same stage.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use parking_lot::Mutex;
use stateright::{Checker, Model, Property};

use super::super::*;
use super::{config, order, rest, status_at};
use crate::clock::Now;
use crate::migration::MigrationStatus;

/// The time of every event. The wall clock stands still, so that equal decisions have equal IDs.
static NOW: LazyLock<Now> = LazyLock::new(|| Now { unix: Duration::ZERO, ..Now::read() });

/// The status of a multi store at each stage.
static STATUS: LazyLock<[MigrationStatus; 6]> = LazyLock::new(|| Stage::ALL.map(status_at));

/// The parameters of a model check.
struct ModelConfig {
    /// The starting stage. The goal is the next stage; in a flip, one node is the canary.
    from: Stage,
    nodes: usize,
    /// Whether a central store prevents the leaders from making conflicting decisions.
    server: bool,
    /// The highest decision number to explore.
    numbers: u64,
    /// The maximum number of crashes in one run.
    crashes: u8,
    /// Whether to inject a bug: given two decisions with the same number, a node follows the one with the greater ID
    /// instead of the first that it saw.
    follows_the_greater: bool,
    /// States from which the fleet is known to converge: the last decision, and the decision that each node follows.
    come_to_rest: Mutex<BTreeSet<Known>>,
}

type Known = (EpochId, Vec<(bool, Option<(EpochId, bool)>)>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct State {
    /// All decisions in the stores, each as a chain of one so that it can be delivered alone.
    chain: BTreeMap<EpochId, Arc<Chain>>,
    nodes: Vec<Node>,
    /// The last decision that each leader knows of.
    leaders: [EpochId; 2],
    has_aimed: bool,
    crashes: u8,
}

impl Hash for State {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.chain.keys().for_each(|id| id.hash(state));
        (&self.nodes, &self.leaders, self.has_aimed, self.crashes).hash(state);
    }
}

#[derive(Clone, Debug)]
struct Node {
    coordinator: Arc<Coordinator>,
    /// The stage that the node has reached, or `None` while the node is down.
    at: Option<Stage>,
    /// The node's acknowledgement in gossip.
    said: Option<Ack>,
}

impl Node {
    fn persisted(&self) -> Option<&FollowerState> {
        self.coordinator.follower().persisted()
    }

    /// Returns whether the node has applied and acknowledged the decision that it follows.
    fn is_settled(&self) -> bool {
        let acknowledged = self.said.as_ref().map(|ack| (&ack.epoch, ack.fresh));
        acknowledged == self.key().0
    }

    /// Returns the part of the state that determines the node's behaviour.
    fn key(&self) -> (Option<(&EpochId, bool)>, Option<Stage>, Option<&Ack>) {
        (self.persisted().map(|persisted| (&persisted.id, persisted.fresh)), self.at, self.said.as_ref())
    }
}

impl PartialEq for Node {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Node {}

impl Hash for Node {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.key().hash(state);
    }
}

/// Returns the coordinator of a node that has started and read the stores.
fn started(node: usize, saved: Follower) -> Coordinator {
    let mut coordinator = Coordinator::new(config(&node.to_string()), saved);
    coordinator.set_loaded();
    coordinator
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Action {
    /// A node receives a decision.
    See(usize, EpochId),
    /// A node reaches its target stage and reports it.
    Settle(usize),
    Die(usize),
    Start {
        node: usize,
        has_disk: bool,
    },
    /// A leader reads the chain.
    Look(usize),
    Decide {
        leader: usize,
        late: bool,
    },
    /// The second leader requests a rollback.
    Aim,
}

impl State {
    fn latest(&self) -> (EpochId, Arc<Chain>) {
        let (id, chain) = self.chain.last_key_value().unwrap();
        (id.clone(), chain.clone())
    }

    fn fleet(&self) -> Fleet {
        let live = self.nodes.iter().enumerate().filter(|(_, node)| node.at.is_some());
        Fleet { nodes: live.map(|(at, node)| (at.to_string(), node.said.clone())).collect(), ..Fleet::default() }
    }

    fn adopt(&mut self, node: usize, chain: &Chain) -> bool {
        Arc::make_mut(&mut self.nodes[node].coordinator).adopt(chain, *NOW).is_some()
    }

    fn settle(&mut self, node: usize) {
        let it = &mut self.nodes[node];
        let coordinator = Arc::make_mut(&mut it.coordinator);
        let (stage, _) = coordinator.target().unwrap();
        coordinator.acknowledge(&STATUS[stage as usize], &[], *NOW);
        it.at = Some(stage);
        it.said = coordinator.ack().cloned();
    }

    /// Starts a node. It reads the stores first, because its disk may be any number of decisions behind. A node that
    /// reaches neither store uses its disk, but no peer can see it, so the model treats it as still down.
    fn start(&mut self, node: usize, has_disk: bool) {
        let saved = if has_disk { self.nodes[node].coordinator.follower().clone() } else { Follower::default() };
        let mut coordinator = started(node, saved);
        coordinator.adopt(&self.latest().1, *NOW);
        let it = &mut self.nodes[node];
        it.at = coordinator.target().map(|(stage, _)| stage);
        it.coordinator = Arc::new(coordinator);
    }

    /// Returns a leader's coordinator and its next proposal. If no proposal is due yet, advances the clock past the
    /// soak time, or past every timeout if `late` is set.
    fn step(&self, leader: usize, late: bool) -> (Coordinator, Option<Proposal>) {
        let mut coordinator = started(leader, Follower::default());
        let fleet = self.fleet();
        let known = self.chain[&self.leaders[leader]].latest().unwrap();
        let later = NOW.mono + Duration::from_secs(if late { 3600 } else { 1 });
        coordinator.take_lead();
        let proposal = coordinator.step(known, &fleet, NOW.mono).or_else(|| coordinator.step(known, &fleet, later));
        (coordinator, proposal)
    }

    /// Stores a leader's decision, unless a competing decision came first and a central store detects the conflict.
    fn issue(&mut self, leader: usize, mut proposal: Proposal, server: bool) -> bool {
        // Clear the reason. It affects only the decision's ID, and different reasons would multiply the states to
        // explore.
        proposal.epoch.reason.clear();
        let decision = started(leader, Follower::default()).sign(proposal, *NOW);
        if server && decision.merge_into(&mut Chain::clone(&self.latest().1), *NOW).is_err() {
            return false;
        }
        self.leaders[leader] = decision.chain().latest().unwrap().0.clone();
        self.chain.insert(self.leaders[leader].clone(), Arc::new(decision.chain().clone()));
        true
    }

    /// Returns whether the fleet converges, given a single leader and no further faults.
    fn comes_to_rest(mut self) -> bool {
        (0..self.nodes.len())
            .filter(|node| self.nodes[*node].at.is_none())
            .collect::<Vec<_>>()
            .into_iter()
            .for_each(|node| self.start(node, false));
        for round in 0..40 {
            let (id, latest) = self.latest();
            for node in 0..self.nodes.len() {
                self.adopt(node, &latest);
                self.settle(node);
            }
            self.leaders[0] = id;
            match self.step(0, round % 2 == 1) {
                (_, Some(proposal)) => _ = self.issue(0, proposal, false),
                (coordinator, None) if coordinator.leads() => {}
                (_, None) => return self.nodes.iter().all(|node| node.at == Some(latest.latest().unwrap().1.stage)),
            }
        }
        false
    }
}

impl Model for ModelConfig {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let canary = Some(BTreeSet::from(["0".to_owned()]));
        let first = Epoch { canary, ..rest(self.from, self.from.toward(Stage::Clean).unwrap()) };
        let id = first.id();
        let chain = Arc::new(Chain::from(vec![first]));
        let down = Node { coordinator: Arc::new(started(0, Follower::default())), at: None, said: None };
        let mut state = State {
            nodes: vec![down; self.nodes],
            leaders: [id.clone(), id.clone()],
            chain: BTreeMap::from([(id, chain)]),
            has_aimed: false,
            crashes: 0,
        };
        for node in 0..self.nodes {
            state.start(node, false);
            state.settle(node);
        }
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for (at, node) in state.nodes.iter().enumerate() {
            let known = node.persisted().map_or(0, |persisted| persisted.id.number);
            if node.at.is_none() {
                actions.extend([true, false].map(|has_disk| Action::Start { node: at, has_disk }));
                continue;
            }
            let news =
                state.chain.keys().filter(|id| id.number > known || (self.follows_the_greater && id.number == known));
            actions.extend(news.map(|id| Action::See(at, id.clone())));
            if !node.is_settled() {
                actions.push(Action::Settle(at));
            }
            if state.crashes < self.crashes {
                actions.push(Action::Die(at));
            }
        }
        let may_issue = |leader: usize| state.leaders[leader].number < self.numbers;
        for leader in 0..2 {
            if state.chain.keys().next_back() != Some(&state.leaders[leader]) {
                actions.push(Action::Look(leader));
            }
            if may_issue(leader) {
                actions.extend([true, false].map(|late| Action::Decide { leader, late }));
            }
        }
        if !state.has_aimed && may_issue(1) {
            actions.push(Action::Aim);
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        match action {
            Action::See(node, id) => {
                let chain = &last.chain[&id];
                if !state.adopt(node, chain) && self.follows_the_greater && last.nodes[node].persisted()?.id < id {
                    let persisted = FollowerState { id, epoch: chain.latest()?.1.clone(), fresh: false };
                    state.nodes[node].coordinator = Arc::new(started(node, Follower::resume(Some(persisted))));
                }
            }
            Action::Settle(node) => state.settle(node),
            Action::Die(node) => {
                state.nodes[node].at = None;
                state.crashes += 1;
            }
            Action::Start { node, has_disk } => state.start(node, has_disk),
            Action::Look(leader) => state.leaders[leader] = state.latest().0,
            Action::Decide { leader, late } => {
                let proposal = last.step(leader, late).1?;
                if !state.issue(leader, proposal, self.server) {
                    return None;
                }
            }
            Action::Aim => {
                let mut coordinator = started(1, Follower::default());
                coordinator.learn(&last.chain[&last.leaders[1]], *NOW);
                let rollback = Order { back: true, ..order(Stage::Wired) };
                let proposal = coordinator.propose(rollback, &last.fleet(), &STATUS[self.from as usize]).ok()?;
                if !state.issue(1, proposal, self.server) {
                    return None;
                }
                state.has_aimed = true;
            }
        }
        (state != *last).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("live nodes are one stage apart at most", |_, state: &State| {
                let stages = || state.nodes.iter().filter_map(|node| node.at);
                stages().max().is_none_or(|most| most as usize - stages().min().unwrap() as usize <= 1)
            }),
            Property::always("there is a way on", |model, state: &State| {
                // Convergence depends only on this part of the state.
                let followed = |node: &Node| node.persisted().map(|persisted| (persisted.id.clone(), persisted.fresh));
                let nodes = state.nodes.iter().map(|node| (node.at.is_some(), followed(node))).collect();
                let known: Known = (state.latest().0, nodes);
                if model.come_to_rest.lock().contains(&known) {
                    return true;
                }
                let rests = state.clone().comes_to_rest();
                if rests {
                    model.come_to_rest.lock().insert(known);
                }
                rests
            }),
            Property::sometimes("the fleet gets there", |model: &Self, state: &State| {
                state.nodes.iter().all(|node| node.at > Some(model.from))
            }),
        ]
    }
}

/// Explores all states of a fleet of `nodes` nodes and reports the number of states.
fn holds(from: Stage, nodes: usize, server: bool, numbers: u64, crashes: u8) {
    let model = ModelConfig {
        from,
        nodes,
        server,
        numbers,
        crashes,
        follows_the_greater: false,
        come_to_rest: Mutex::default(),
    };
    let begun = std::time::Instant::now();
    let checked = model.checker().threads(2).spawn_bfs().join();
    let states = checked.unique_state_count();
    println!(
        "SOAK model: from {from}, {nodes} nodes, {crashes} crashes, with a server: {server}; {states} states in {} s",
        begun.elapsed().as_secs()
    );
    checked.assert_properties();
}

#[test]
#[ignore = "takes minutes and gigabytes: scripts/soak model"]
fn model_invariants_hold_for_four_nodes_and_longer_migrations() {
    holds(Stage::Dual, 2, true, 4, 1);
    holds(Stage::Dual, 2, false, 3, 1);
    holds(Stage::Dual, 4, true, 3, 0);
    holds(Stage::Dual, 3, true, 3, 1);
    for from in [Stage::Shadow, Stage::Flipped] {
        holds(from, 3, true, 3, 1);
        holds(from, 2, false, 3, 1);
    }
}

mod slow {
    use super::*;

    #[test]
    fn model_keeps_live_nodes_within_one_stage_and_never_deadlocks() {
        holds(Stage::Dual, 2, true, 3, 1);
        holds(Stage::Dual, 3, true, 3, 0);
        holds(Stage::Dual, 2, false, 3, 0);
        holds(Stage::Shadow, 2, true, 3, 1);
        holds(Stage::Flipped, 2, true, 3, 1);
    }

    #[test]
    fn model_checker_catches_a_node_following_the_greater_of_two_decisions() {
        let model = ModelConfig {
            from: Stage::Dual,
            nodes: 2,
            server: false,
            numbers: 3,
            crashes: 0,
            follows_the_greater: true,
            come_to_rest: Mutex::default(),
        };
        let property = "live nodes are one stage apart at most";
        let checker = model.checker().finish_when(stateright::HasDiscoveries::AllOf([property].into()));
        assert!(checker.spawn_bfs().join().discovery(property).is_some());
    }
}
