//! An exhaustive model check of event orderings. Nodes see decisions late or never, and crash and restart with or
//! without their disk. There are two leaders, one of which wants a rollback, and possibly no Consul to arbitrate.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use parking_lot::Mutex;
use stateright::{Checker, Model, Property};

use super::super::*;
use super::{ack, rest};

/// The parameters of a model check.
struct Fleets {
    /// The starting stage. The goal is the next stage; in a flip, one node is the canary.
    from: Stage,
    nodes: usize,
    /// Whether a central store prevents the leaders from making conflicting decisions.
    server: bool,
    /// The highest decision number to explore.
    numbers: u64,
    /// The maximum number of crashes in one run.
    crashes: u8,
    /// Injects the bug that the rules prevent: of two decisions with the same number, a node follows the greater.
    follows_the_greater: bool,
    /// States from which the fleet is known to converge: the last decision, and the decision that each node follows.
    come_to_rest: Mutex<BTreeSet<Known>>,
}

type Known = (EpochId, Vec<(bool, Option<(EpochId, bool)>)>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct State {
    /// All decisions in the stores.
    chain: BTreeMap<EpochId, Arc<Epoch>>,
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

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Node {
    follower: Follower,
    /// `None` while the node is down.
    at: Option<Stage>,
    said: Option<Ack>,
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
    fn latest(&self) -> (EpochId, Arc<Epoch>) {
        let (id, epoch) = self.chain.last_key_value().unwrap();
        (id.clone(), epoch.clone())
    }

    fn fleet(&self) -> Fleet {
        let live = self.nodes.iter().enumerate().filter(|(_, node)| node.at.is_some());
        Fleet { nodes: live.map(|(at, node)| (at.to_string(), node.said.clone())).collect(), ..Fleet::default() }
    }

    fn settle(&mut self, node: usize) {
        let it = &mut self.nodes[node];
        it.at = it.follower.target(&node.to_string());
        it.said = Some(ack(&it.follower, it.at.unwrap()));
    }

    /// Starts a node. It reads the stores first, because its disk may be any number of decisions behind. A node that
    /// reaches neither store uses its disk, but no peer can see it, so the model treats it as still down.
    fn start(&mut self, node: usize, has_disk: bool) {
        let (id, latest) = self.latest();
        let it = &mut self.nodes[node];
        if !has_disk {
            it.follower = Follower::default();
        }
        it.follower.see(&id, &latest);
        it.at = it.follower.target(&node.to_string());
    }

    /// Stores a leader's decision, unless a competing decision came first and a central store detects the conflict.
    fn issue(&mut self, leader: usize, epoch: Epoch, server: bool) -> bool {
        let is_free = !server || self.latest().0 == self.leaders[leader];
        if is_free {
            let epoch = Epoch { issuer: leader.to_string(), ..epoch };
            let id = epoch.id();
            self.leaders[leader] = id.clone();
            self.chain.insert(id, Arc::new(epoch));
        }
        is_free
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
                self.nodes[node].follower.see(&id, &latest);
                self.settle(node);
            }
            match advance((&id, &latest), &self.fleet(), round % 2 == 1, true) {
                Next::Done => return self.nodes.iter().all(|node| node.at == Some(latest.stage)),
                Next::Wait(_) | Next::Watch => {}
                Next::Issue(epoch) => _ = self.chain.insert(epoch.id(), Arc::new(*epoch)),
            }
        }
        false
    }
}

impl Model for Fleets {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let canary = Some(BTreeSet::from(["0".to_owned()]));
        let first = Epoch { canary, ..rest(self.from, self.from.toward(Stage::Clean).unwrap()) };
        let (mut follower, id) = (Follower::default(), first.id());
        follower.see(&id, &first);
        let node = Node { at: Some(self.from), said: Some(ack(&follower, self.from)), follower };
        vec![State {
            nodes: vec![node; self.nodes],
            leaders: [id.clone(), id.clone()],
            chain: BTreeMap::from([(id, Arc::new(first))]),
            has_aimed: false,
            crashes: 0,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for (at, node) in state.nodes.iter().enumerate() {
            let known = node.follower.memory().map_or(0, |memory| memory.id.number);
            if node.at.is_none() {
                actions.extend([true, false].map(|has_disk| Action::Start { node: at, has_disk }));
                continue;
            }
            let news =
                state.chain.keys().filter(|id| id.number > known || (self.follows_the_greater && id.number == known));
            actions.extend(news.map(|id| Action::See(at, id.clone())));
            actions.push(Action::Settle(at));
            if state.crashes < self.crashes {
                actions.push(Action::Die(at));
            }
        }
        for leader in 0..2 {
            actions.push(Action::Look(leader));
            actions.extend([true, false].map(|late| Action::Decide { leader, late }));
        }
        if !state.has_aimed {
            actions.push(Action::Aim);
        }
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        match action {
            Action::See(node, id) => {
                let (follower, epoch) = (&mut state.nodes[node].follower, &last.chain[&id]);
                if !follower.see(&id, epoch) && self.follows_the_greater && follower.memory()?.id < id {
                    *follower = Follower::resume(Some(Memory { id, epoch: (**epoch).clone(), fresh: false }));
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
                let known = &last.leaders[leader];
                let Next::Issue(epoch) = advance((known, &last.chain[known]), &last.fleet(), late, true) else {
                    return None;
                };
                if epoch.number > self.numbers || !state.issue(leader, *epoch, self.server) {
                    return None;
                }
            }
            Action::Aim => {
                let known = &last.leaders[1];
                let epoch = aim((known, &last.chain[known]), Stage::Wired).ok()?;
                if epoch.number > self.numbers || !state.issue(1, epoch, self.server) {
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
                let followed = |node: &Node| node.follower.memory().map(|memory| (memory.id.clone(), memory.fresh));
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

fn check(model: Fleets) -> impl Checker<Fleets> {
    model.checker().threads(2).spawn_bfs().join()
}

/// Explores all states of a fleet of `nodes` nodes and reports the number of states.
fn holds(from: Stage, nodes: usize, server: bool, numbers: u64, crashes: u8) {
    let model =
        Fleets { from, nodes, server, numbers, crashes, follows_the_greater: false, come_to_rest: Mutex::default() };
    let begun = std::time::Instant::now();
    let checked = check(model);
    let states = checked.unique_state_count();
    println!(
        "SOAK model: from {from}, {nodes} nodes, {crashes} crashes, with a server: {server}; {states} states in {} s",
        begun.elapsed().as_secs()
    );
    checked.assert_properties();
}

#[test]
fn nothing_that_can_happen_takes_live_nodes_further_apart_or_stops_them_for_good() {
    holds(Stage::Dual, 2, true, 3, 1);
    holds(Stage::Dual, 3, true, 3, 0);
    holds(Stage::Dual, 2, false, 3, 0);
    holds(Stage::Shadow, 2, true, 3, 1);
    holds(Stage::Flipped, 2, true, 3, 1);
}

#[test]
#[ignore = "takes minutes and gigabytes: scripts/soak model"]
fn the_same_holds_for_four_nodes_and_longer_moves() {
    holds(Stage::Dual, 2, true, 4, 1);
    holds(Stage::Dual, 2, false, 3, 1);
    holds(Stage::Dual, 4, true, 3, 0);
    holds(Stage::Dual, 3, true, 3, 1);
    for from in [Stage::Shadow, Stage::Flipped] {
        holds(from, 3, true, 3, 1);
        holds(from, 2, false, 3, 1);
    }
}

#[test]
fn a_node_that_takes_the_greater_of_two_decisions_is_noticed() {
    let model = Fleets {
        from: Stage::Dual,
        nodes: 2,
        server: false,
        numbers: 3,
        crashes: 0,
        follows_the_greater: true,
        come_to_rest: Mutex::default(),
    };
    assert!(check(model).discovery("live nodes are one stage apart at most").is_some());
}
