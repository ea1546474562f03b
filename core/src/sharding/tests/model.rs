//! An exhaustive model check of the lease protocol. Two nodes compete for one shard, each with the real [`Leases`].
//!
//! A fault makes a request fail at the sender and possibly apply later, or delays the request or its reply. Short runs
//! try every order of requests. Longer ones serve requests in order unless a fault delays them. Time advances in steps
//! of half a lease.
//!
//! With a plan of orders, the nodes have two stores and move the table. A fault may then also restart a node. The nodes
//! do not gossip, so they redirect the table as early as the protocol allows.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use stateright::{Checker, Model, Property};

use super::histories::seed_count;
use super::{Store, is_backed};
use crate::claims::lease_record::Lane;
use crate::sharding::leases::{Goal, LeaseEvent, Leases, Tenure};
use crate::sharding::rules::{Rule, Rules};
use crate::sharding::{LeaseOrder, Operation, Request, Response, Side};
use crate::test_support::seeds::{assert_total, seeds};

const TICK: Duration = Duration::from_secs(1);
const ONE_HOLDER: &str = "at most one node holds the shard";
const EPOCHS_GROW: &str = "every start has a greater epoch";
const RESUMES: &str = "no other node has run the shard in the epochs that a node counts as its own";
const BACKED: &str = "the current table names the holder";
const NO_STOP: &str = "the shard stops only after a fault";

const FORTH: LeaseOrder<Side> = LeaseOrder::Move { to: Side::Second, dry_run: false };
const BACK: LeaseOrder<Side> = LeaseOrder::Move { to: Side::First, dry_run: false };

type Reply = (Side, Lane, Response);
/// The operator's orders in sequence, each with the node that receives it and its tick.
type Plan = &'static [(usize, u32, LeaseOrder<Side>)];

const THERE_AND_BACK: Plan = &[(1, 0, FORTH), (0, 2, BACK)];
const TWO_OPERATORS: Plan = &[(0, 0, FORTH), (1, 0, FORTH), (1, 1, BACK), (0, 3, FORTH)];
const CANCELLED: Plan = &[(0, 0, FORTH), (1, 0, LeaseOrder::Cancel), (1, 1, FORTH)];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Order {
    Any,
    Fixed,
}

struct LeaseModel {
    order: Order,
    ticks: u32,
    faults: u8,
    stops: u8,
    removed: Option<Rule>,
    plan: Plan,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Node {
    leases: Leases,
    run: Option<Tenure>,
    wants: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    now: Duration,
    nodes: [Node; 2],
    stores: [Store; 2],
    /// The orders that have not been given yet.
    plan: Plan,
    requests: BTreeSet<(usize, Request)>,
    delayed: BTreeSet<(usize, Request)>,
    /// Requests whose sender has given up.
    abandoned: BTreeSet<Request>,
    replies: BTreeSet<(usize, Reply)>,
    faults: u8,
    stops: u8,
    epoch: u64,
    epoch_repeated: bool,
    /// The epoch of each node's last run.
    last_runs: [u64; 2],
    run_overlooked: bool,
}

#[derive(Clone, Debug, PartialEq)]
enum Action {
    Tick,
    GiveOrder,
    Restart(usize),
    Serve(usize, Request),
    ServeSlowly(usize, Request),
    Delay(usize, Request),
    Fail(usize, Request),
    ApplyAbandoned(Request),
    Reply(usize, Reply),
    /// The shard stops on this node. The flag says whether the node then tries to acquire it again.
    Stop(usize, bool),
}

impl State {
    fn holds(&self, node: usize) -> bool {
        let node = &self.nodes[node];
        node.run.is_some() && node.run == node.leases.valid_tenure(self.now)
    }

    fn step(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let valid = node.leases.valid_tenure(self.now);
        node.run = node.run.filter(|tenure| Some(*tenure) == valid);
        for event in std::mem::take(&mut node.leases.events) {
            if let LeaseEvent::Granted { epoch, own_since, tenure, .. } = event
                && node.wants
                && Some(tenure) == valid
            {
                node.run = valid;
                self.last_runs[index] = epoch;
                self.run_overlooked |= self.last_runs[1 - index] >= own_since;
                self.epoch_repeated |= epoch <= std::mem::replace(&mut self.epoch, epoch);
            }
        }
        let acquire = (node.wants && node.run.is_none()).then_some(0).into_iter().collect();
        let goal = Goal {
            acquire,
            keep: node.run.iter().map(|_| 0).collect(),
            renew: true,
            may_redirect: true,
            ..Goal::default()
        };
        node.leases.step(self.now, &goal);
        self.requests.extend(node.leases.requests.drain(..).map(|request| (index, request)));
    }

    fn apply(&mut self, request: Request) -> Reply {
        (request.side, request.lane, self.stores[request.side as usize].apply(request))
    }

    /// Returns `true` if the shard runs, and both nodes use only the store in `side`, into which the table has moved.
    fn has_arrived(&self, side: Side) -> bool {
        let uses_only = |Node { leases, .. }: &Node| leases.home == side && leases.twin().is_none();
        self.stores[side as usize].0.contains_key("mark")
            && self.nodes.iter().all(uses_only)
            && (self.holds(0) || self.holds(1))
    }

    fn respond(&mut self, node: usize, (side, lane, response): Reply) {
        self.nodes[node].leases.on_response(self.now, side, lane, response);
        self.step(node);
    }

    fn serve_all(&mut self) {
        while let Some((node, request)) = self.requests.pop_first() {
            let reply = self.apply(request);
            self.respond(node, reply);
        }
    }
}

impl LeaseModel {
    fn node(&self, seed: u64, wants: bool) -> Node {
        let mut leases = Leases::new("", 1, TICK * 2, seed);
        leases.rules = Rules { removed: self.removed };
        leases.has_two_stores = !self.plan.is_empty();
        Node { leases, run: None, wants }
    }
}

impl Model for LeaseModel {
    type State = State;
    type Action = Action;

    /// Both nodes have sessions, and race for the free shard. Before a move, node 0 wins.
    fn init_states(&self) -> Vec<State> {
        let mut state = State {
            now: Duration::ZERO,
            nodes: [100, 200].map(|seed| self.node(seed, false)),
            stores: Default::default(),
            plan: self.plan,
            requests: BTreeSet::new(),
            delayed: BTreeSet::new(),
            abandoned: BTreeSet::new(),
            replies: BTreeSet::new(),
            faults: self.faults,
            stops: self.stops,
            epoch: 0,
            epoch_repeated: false,
            last_runs: [0; 2],
            run_overlooked: false,
        };
        (0..2).for_each(|node| state.step(node));
        state.serve_all();
        for node in 0..2 {
            state.nodes[node].wants = true;
            state.step(node);
        }
        if !self.plan.is_empty() {
            state.serve_all();
        }
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let is_fixed = self.order == Order::Fixed;
        let may_tick = state.now < TICK * self.ticks && (!is_fixed || state.requests.is_empty());
        match state.plan.first().filter(|(_, tick, _)| state.now >= TICK * *tick) {
            // A cancellation races with every step of the move.
            Some((.., order)) if !is_fixed || state.requests.is_empty() || *order == LeaseOrder::Cancel => {
                actions.push(Action::GiveOrder);
            }
            _ => actions.extend(may_tick.then_some(Action::Tick)),
        }
        actions.extend((0..2).filter(|_| state.faults > 0 && !self.plan.is_empty()).map(Action::Restart));
        for (node, request) in state.requests.iter().take(if is_fixed { 1 } else { usize::MAX }) {
            actions.push(Action::Serve(*node, request.clone()));
            if state.faults > 0 {
                actions.extend([Action::Fail(*node, request.clone()), Action::ServeSlowly(*node, request.clone())]);
                actions.extend(is_fixed.then(|| Action::Delay(*node, request.clone())));
            }
        }
        actions.extend(state.delayed.iter().cloned().map(|(node, request)| Action::Serve(node, request)));
        actions.extend(state.abandoned.iter().cloned().map(Action::ApplyAbandoned));
        actions.extend(state.replies.iter().cloned().map(|(node, reply)| Action::Reply(node, reply)));
        for node in (0..2).filter(|node| state.stops > 0 && state.holds(*node)) {
            actions.extend([Action::Stop(node, true), Action::Stop(node, false)]);
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut state = state.clone();
        if let Action::Serve(node, request)
        | Action::Delay(node, request)
        | Action::ServeSlowly(node, request)
        | Action::Fail(node, request) = &action
        {
            state.requests.remove(&(*node, request.clone()));
            state.delayed.remove(&(*node, request.clone()));
            state.faults -= u8::from(!matches!(action, Action::Serve(..)));
        }
        match action {
            Action::Tick => {
                state.now += TICK;
                (0..2).for_each(|node| state.step(node));
            }
            Action::GiveOrder => {
                let (&(node, _, order), rest) = state.plan.split_first()?;
                state.plan = rest;
                state.nodes[node].leases.order(0, order);
                state.step(node);
            }
            Action::Restart(node) => {
                state.nodes[node] = self.node(1000 * u64::from(state.faults), true);
                state.faults -= 1;
                state.requests.retain(|(sender, _)| *sender != node);
                state.replies.retain(|(sender, _)| *sender != node);
                state.abandoned.extend(state.delayed.iter().filter(|one| one.0 == node).map(|one| one.1.clone()));
                state.delayed.retain(|(sender, _)| *sender != node);
                state.step(node);
            }
            Action::Serve(node, request) => {
                let reply = state.apply(request);
                state.respond(node, reply);
            }
            Action::ServeSlowly(node, request) => {
                let reply = state.apply(request);
                state.replies.insert((node, reply));
            }
            Action::Fail(node, request) => {
                state.respond(node, (request.side, request.lane, Response::Failed(String::new())));
                state.abandoned.extend(
                    Some(request).filter(|request| !matches!(request.operation, Operation::Read | Operation::List)),
                );
            }
            Action::Delay(node, request) => _ = state.delayed.insert((node, request)),
            Action::ApplyAbandoned(request) => {
                state.abandoned.remove(&request);
                state.apply(request);
            }
            Action::Reply(node, reply) => {
                state.replies.remove(&(node, reply.clone()));
                state.respond(node, reply);
            }
            Action::Stop(node, wants) => {
                state.nodes[node].run = None;
                state.nodes[node].wants = wants;
                state.stops -= 1;
                state.step(node);
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::always(ONE_HOLDER, |_, state: &State| !(state.holds(0) && state.holds(1))),
            Property::always(EPOCHS_GROW, |_, state: &State| !state.epoch_repeated),
            Property::always(RESUMES, |_, state: &State| !state.run_overlooked),
            Property::always(BACKED, |_, state: &State| {
                (0..2).all(|node| !state.holds(node) || is_backed(&state.stores, &state.nodes[node].leases, 0))
            }),
            Property::sometimes("the shard is taken over", |model: &Self, state: &State| {
                // Node 0 has the session 101, whose record is deleted once it has been revoked.
                let is_revoked = !state.stores[0].0.contains_key(&Lane::Own(101).key());
                state.stops == model.stops && state.epoch == 2 && is_revoked && state.holds(1)
            }),
        ];
        if !self.plan.is_empty() && self.order == Order::Fixed {
            properties.push(Property::always(NO_STOP, |model: &Self, state: &State| {
                state.faults < model.faults || (state.holds(0) && state.epoch == 1)
            }));
            properties.push(Property::sometimes("the last move finishes", |model: &Self, state: &State| {
                state.plan.is_empty()
                    && matches!(model.plan.last(), Some((.., LeaseOrder::Move { to, .. })) if state.has_arrived(*to))
            }));
        }
        properties
    }
}

fn holds(order: Order, ticks: u32, faults: u8, stops: u8) {
    let checked = LeaseModel { order, ticks, faults, stops, removed: None, plan: &[] }.checker().spawn_dfs().join();
    let states = checked.unique_state_count();
    println!("SOAK shards model: order {order:?}, {ticks} ticks, {faults} faults, {stops} stops: {states} states");
    checked.assert_properties();
}

#[test]
#[ignore = "takes minutes: scripts/soak shards"]
fn the_lease_protocol_holds_with_more_faults() {
    holds(Order::Any, 2, 0, 1);
    holds(Order::Fixed, 3, 2, 0);
}

#[test]
fn the_model_checker_fails_without_rules_of_the_protocol() {
    for (rule, order, faults, stops, property) in [
        (Rule::WaitOutLease, Order::Any, 0, 0, ONE_HOLDER),
        (Rule::RevokeFirst, Order::Any, 0, 0, ONE_HOLDER),
        (Rule::ConfirmedGrant, Order::Fixed, 1, 0, ONE_HOLDER),
        (Rule::NewEpoch, Order::Fixed, 0, 1, EPOCHS_GROW),
    ] {
        let checker = LeaseModel { order, ticks: 2, faults, stops, removed: Some(rule), plan: &[] }.checker();
        let checked = checker.finish_when(stateright::HasDiscoveries::AllOf([property].into())).spawn_bfs().join();
        assert!(checked.discovery(property).is_some(), "{rule:?}");
    }
}

fn moving(plan: Plan, removed: Option<Rule>) -> LeaseModel {
    LeaseModel { order: Order::Fixed, ticks: 5, faults: 1, stops: 0, removed, plan }
}

#[test]
fn the_model_checker_fails_without_rules_of_a_move() {
    for (rule, property) in
        [(Rule::AllTwins, BACKED), (Rule::Translate, BACKED), (Rule::Rebind, NO_STOP), (Rule::Identity, BACKED)]
    {
        let checker = moving(THERE_AND_BACK, Some(rule)).checker();
        let checked = checker.finish_when(stateright::HasDiscoveries::AllOf([property].into())).spawn_bfs().join();
        assert!(checked.discovery(property).is_some(), "{rule:?}");
    }
}

#[test]
fn random_walks_through_moves_with_two_faults_are_safe_and_end_in_one_store() {
    let plan = &[(1, 0, FORTH), (0, 1, LeaseOrder::Cancel), (0, 2, FORTH), (1, 4, BACK), (0, 6, FORTH)];
    let model = LeaseModel { order: Order::Any, ticks: 8, faults: 2, stops: 2, removed: None, plan };
    let mut invariants = model.properties();
    invariants.retain(|property| matches!(property.expectation, stateright::Expectation::Always));
    let weight = |action: &Action| match action {
        Action::Serve(..) => 300_u32,
        Action::Tick | Action::GiveOrder | Action::Reply(..) | Action::ApplyAbandoned(_) => 30,
        _ => 1,
    };
    let count = seed_count(50) * 10;
    let mut arrivals = 0;
    for seed in seeds(0..count) {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut state = model.init_states().remove(0);
        loop {
            let mut actions = Vec::new();
            model.actions(&state, &mut actions);
            let Ok(action) = actions.choose_weighted(&mut rng, weight) else { break };
            state = model.next_state(&state, action.clone()).unwrap();
            invariants.iter().for_each(|one| assert!((one.condition)(&model, &state), "seed {seed}: {}", one.name));
        }
        state.nodes.iter_mut().for_each(|node| node.wants = true);
        for _ in 0..10 {
            state = model.next_state(&state, Action::Tick).unwrap();
            state.serve_all();
        }
        let is_at_rest = state.nodes.iter().all(|node| !node.leases.is_moving());
        assert!(is_at_rest && state.holds(0) != state.holds(1) && !state.epoch_repeated, "seed {seed}: {state:?}");
        arrivals += u64::from(state.has_arrived(Side::Second));
    }
    println!("SOAK shards model: {count} walks with 2 faults, of which {arrivals} end in the second store");
    assert_total!(arrivals > count / 2, "only {arrivals} walks end in the second store");
}

mod slow {
    use super::*;

    #[test]
    fn the_lease_protocol_has_one_holder_and_growing_epochs() {
        holds(Order::Any, 2, 0, 0);
        holds(Order::Fixed, 4, 1, 1);
    }

    #[test]
    fn a_move_its_cancellation_and_a_move_back_are_safe_with_one_fault() {
        for plan in [THERE_AND_BACK, CANCELLED, TWO_OPERATORS] {
            let checked = moving(plan, None).checker().spawn_dfs().join();
            println!("SOAK shards model: {} orders, 1 fault: {} states", plan.len(), checked.unique_state_count());
            checked.assert_properties();
        }
    }
}
