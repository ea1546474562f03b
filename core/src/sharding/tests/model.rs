//! An exhaustive model check of the lease protocol. Two nodes compete for one shard, each with the real [`Leases`].
//!
//! A fault makes a request fail at the sender and possibly apply later, or delays the request or its reply. Short runs
//! try every order of requests. Longer ones serve requests in order unless a fault delays them. Time advances in steps
//! of half a lease.

use std::collections::BTreeSet;
use std::time::Duration;

use stateright::{Checker, Model, Property};

use super::Store;
use crate::sharding::claim::Session;
use crate::sharding::leases::{Goal, LeaseEvent, Leases};
use crate::sharding::rules::{Rule, Rules};
use crate::sharding::{Lane, Operation, Request, Response};

const TICK: Duration = Duration::from_secs(1);
const ONE_HOLDER: &str = "at most one node holds the shard";
const EPOCHS_GROW: &str = "every start has a greater epoch";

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
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Node {
    leases: Leases,
    run: Option<Session>,
    wants: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    now: Duration,
    nodes: [Node; 2],
    store: Store,
    requests: BTreeSet<(usize, Request)>,
    delayed: BTreeSet<(usize, Request)>,
    /// Requests whose sender has given up.
    abandoned: BTreeSet<Request>,
    replies: BTreeSet<(usize, Lane, Response)>,
    faults: u8,
    stops: u8,
    epoch: u64,
    epoch_repeated: bool,
}

#[derive(Clone, Debug, PartialEq)]
enum Action {
    Tick,
    Serve(usize, Request),
    ServeSlowly(usize, Request),
    Delay(usize, Request),
    Fail(usize, Request),
    ApplyAbandoned(Request),
    Reply(usize, Lane, Response),
    /// The shard stops on this node. The flag says whether the node then tries to acquire it again.
    Stop(usize, bool),
}

impl State {
    fn holds(&self, node: usize) -> bool {
        let node = &self.nodes[node];
        node.run.is_some() && node.run == node.leases.valid_session(self.now)
    }

    fn step(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let valid = node.leases.valid_session(self.now);
        node.run = node.run.filter(|session| Some(*session) == valid);
        for event in std::mem::take(&mut node.leases.events) {
            if let LeaseEvent::Granted { epoch, session, .. } = event
                && node.wants
                && Some(session) == valid
            {
                node.run = valid;
                self.epoch_repeated |= epoch <= std::mem::replace(&mut self.epoch, epoch);
            }
        }
        let acquire = (node.wants && node.run.is_none()).then_some(0).into_iter().collect();
        let goal = Goal { acquire, keep: node.run.iter().map(|_| 0).collect(), renew: true, ..Goal::default() };
        node.leases.step(self.now, &goal);
        self.requests.extend(node.leases.requests.drain(..).map(|request| (index, request)));
    }

    fn respond(&mut self, node: usize, lane: Lane, response: Response) {
        self.nodes[node].leases.on_response(self.now, lane, response);
        self.step(node);
    }

    fn serve_all(&mut self) {
        while let Some((node, request)) = self.requests.pop_first() {
            let (lane, response) = (request.lane, self.store.apply(request));
            self.respond(node, lane, response);
        }
    }
}

impl Model for LeaseModel {
    type State = State;
    type Action = Action;

    /// Both nodes have sessions, and race for the free shard.
    fn init_states(&self) -> Vec<State> {
        let node = |seed| {
            let mut leases = Leases::new("", 1, TICK * 2, seed);
            leases.rules = Rules { removed: self.removed };
            Node { leases, run: None, wants: false }
        };
        let mut state = State {
            now: Duration::ZERO,
            nodes: [node(100), node(200)],
            store: Store::default(),
            requests: BTreeSet::new(),
            delayed: BTreeSet::new(),
            abandoned: BTreeSet::new(),
            replies: BTreeSet::new(),
            faults: self.faults,
            stops: self.stops,
            epoch: 0,
            epoch_repeated: false,
        };
        (0..2).for_each(|node| state.step(node));
        state.serve_all();
        for node in 0..2 {
            state.nodes[node].wants = true;
            state.step(node);
        }
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let is_fixed = self.order == Order::Fixed;
        let may_tick = state.now < TICK * self.ticks && (!is_fixed || state.requests.is_empty());
        actions.extend(may_tick.then_some(Action::Tick));
        for (node, request) in state.requests.iter().take(if is_fixed { 1 } else { usize::MAX }) {
            actions.push(Action::Serve(*node, request.clone()));
            if state.faults > 0 {
                actions.extend([Action::Fail(*node, request.clone()), Action::ServeSlowly(*node, request.clone())]);
                actions.extend(is_fixed.then(|| Action::Delay(*node, request.clone())));
            }
        }
        actions.extend(state.delayed.iter().cloned().map(|(node, request)| Action::Serve(node, request)));
        actions.extend(state.abandoned.iter().cloned().map(Action::ApplyAbandoned));
        actions.extend(state.replies.iter().cloned().map(|(node, lane, reply)| Action::Reply(node, lane, reply)));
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
            Action::Serve(node, request) => {
                let (lane, response) = (request.lane, state.store.apply(request));
                state.respond(node, lane, response);
            }
            Action::ServeSlowly(node, request) => {
                let (lane, response) = (request.lane, state.store.apply(request));
                state.replies.insert((node, lane, response));
            }
            Action::Fail(node, request) => {
                state.respond(node, request.lane, Response::Failed(String::new()));
                state.abandoned.extend(
                    Some(request).filter(|request| !matches!(request.operation, Operation::Read | Operation::List)),
                );
            }
            Action::Delay(node, request) => _ = state.delayed.insert((node, request)),
            Action::ApplyAbandoned(request) => {
                state.abandoned.remove(&request);
                state.store.apply(request);
            }
            Action::Reply(node, lane, response) => {
                state.replies.remove(&(node, lane, response.clone()));
                state.respond(node, lane, response);
            }
            Action::Stop(node, wants) => {
                (state.nodes[node].run, state.nodes[node].wants, state.stops) = (None, wants, state.stops - 1);
                state.step(node);
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE_HOLDER, |_, state: &State| !(state.holds(0) && state.holds(1))),
            Property::always(EPOCHS_GROW, |_, state: &State| !state.epoch_repeated),
            Property::sometimes("the shard is taken over", |model: &Self, state: &State| {
                // Node 0 has the session 101, whose record is deleted once it has been revoked.
                let is_revoked = !state.store.0.contains_key(&Lane::Own(101).key());
                state.stops == model.stops && state.epoch == 2 && is_revoked && state.holds(1)
            }),
        ]
    }
}

fn holds(order: Order, ticks: u32, faults: u8, stops: u8) {
    let checked = LeaseModel { order, ticks, faults, stops, removed: None }.checker().spawn_dfs().join();
    let states = checked.unique_state_count();
    println!("SOAK shards model: order {order:?}, {ticks} ticks, {faults} faults, {stops} stops: {states} states");
    checked.assert_properties();
}

#[test]
fn the_lease_protocol_has_one_holder_and_growing_epochs() {
    holds(Order::Any, 2, 0, 0);
    holds(Order::Fixed, 4, 1, 1);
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
        let checker = LeaseModel { order, ticks: 2, faults, stops, removed: Some(rule) }.checker();
        let checked = checker.finish_when(stateright::HasDiscoveries::AllOf([property].into())).spawn_bfs().join();
        assert!(checked.discovery(property).is_some(), "{rule:?}");
    }
}
