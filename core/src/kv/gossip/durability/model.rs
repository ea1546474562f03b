//! An exhaustive model of three durable nodes that stop, lose their disks and start in any order.
//!
//! Verdicts and lineages come from the real code. [`fleet`] models the steps around them. A client makes one change
//! before the first tick or restart. A tick is as long as the removal window, so all transfers finish before it.
//!
//! Each step reaches the disk at once, so every disk that has the change counts as having confirmed it. Partitions,
//! failed transfers, unequal clocks, restored files and central stores are not modelled.

mod fleet;

use stateright::{Checker as _, HasDiscoveries, Model, Property};

use self::fleet::{Change, Fleet, NODES, Rule};

const CHANGE_SURVIVES: &str = "a disk keeps the change that it confirmed";
const RETURN_IS_REPORTED: &str = "a removed value returns only from a disk that is reported";
const WAIT_ENDS: &str = "no node waits for ever once all are running";
const NO_FALSE_ALARM: &str = "no disk is reported unless a removal expired on a running node";
const NO_STALE_START: &str = "after long, orderly stops, a node serves only once it has the change";

#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq)]
struct Budget {
    ticks: u8,
    stops: u8,
    lost_disks: u8,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Change(usize),
    Stop(usize),
    Start(usize),
    StartEmpty(usize),
    CatchUp(usize),
    Repair,
    Tick,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq)]
struct State {
    fleet: Fleet,
    left: Budget,
    is_changed: bool,
    /// The surviving disks that have had the change.
    confirmed: [bool; NODES],
    /// The number of nodes that have ever stopped. They are interchangeable, so they first stop in order.
    stopped: usize,
    /// Whether every stop came after all transfers and outlasted the window, and no disk was lost.
    is_orderly: bool,
    /// Whether no transfer or verdict would change anything.
    is_settled: bool,
}

struct Disks {
    change: Change,
    budget: Budget,
    without: Option<Rule>,
}

impl Model for Disks {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            fleet: Fleet::new(self.change, self.without),
            left: self.budget,
            is_changed: false,
            confirmed: [false; NODES],
            stopped: 0,
            is_orderly: true,
            is_settled: true,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let mut offer = |action, is_possible: bool| actions.extend(is_possible.then_some(action));
        for (at, node) in state.fleet.nodes.iter().enumerate() {
            let can_start = !node.is_running() && state.is_changed;
            offer(Action::Change(at), node.is_serving() && !state.is_changed);
            offer(Action::Stop(at), node.is_running() && at <= state.stopped && state.left.stops > 0);
            offer(Action::Start(at), can_start);
            offer(Action::StartEmpty(at), can_start && state.left.lost_disks > 0);
            offer(Action::CatchUp(at), node.needs_source() && !state.is_settled);
        }
        offer(Action::Repair, !state.is_settled);
        offer(Action::Tick, state.is_settled && state.is_changed && state.left.ticks > 0);
    }

    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let mut state = before.clone();
        match action {
            Action::Change(at) => {
                state.is_changed = true;
                state.fleet.change(at);
            }
            Action::Stop(at) => {
                state.left.stops -= 1;
                state.stopped = state.stopped.max(at + 1);
                state.is_orderly &= state.is_settled;
                state.fleet.stop(at);
            }
            Action::Start(at) => {
                state.is_orderly &= state.fleet.is_older_than_window(at);
                state.fleet.start(at);
            }
            Action::StartEmpty(at) => {
                state.left.lost_disks -= 1;
                state.is_orderly = false;
                state.confirmed[at] = false;
                state.fleet.begin_new(at);
            }
            Action::CatchUp(at) => state.fleet.catch_up(at),
            Action::Repair => state.fleet.repair(),
            Action::Tick => {
                state.left.ticks -= 1;
                state.fleet.tick();
            }
        }
        if state == *before {
            return None;
        }

        state.fleet.write_disks();
        state.is_settled = state.fleet.is_settled();
        for (confirmed, node) in state.confirmed.iter_mut().zip(&state.fleet.nodes) {
            *confirmed |= node.disk.keys.has_change;
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(CHANGE_SURVIVES, |_, state| {
                let mut nodes = state.fleet.nodes.iter().zip(state.confirmed);
                nodes.all(|(node, confirmed)| !confirmed || node.has_kept_change(state.fleet.change))
            }),
            Property::<Self>::always(RETURN_IS_REPORTED, |_, state| {
                !state.is_settled || !state.fleet.has_unreported_return()
            }),
            Property::<Self>::always(WAIT_ENDS, |_, state| {
                let nodes = &state.fleet.nodes;
                let is_complete = state.is_settled && nodes.iter().all(|node| node.is_running());
                !is_complete || nodes.iter().all(|node| node.is_serving())
            }),
            Property::<Self>::always(NO_FALSE_ALARM, |_, state| state.fleet.reported == 0 || state.fleet.has_expired),
            Property::<Self>::always(NO_STALE_START, |_, state| {
                let mut restarted = state.fleet.nodes[..state.stopped].iter().filter(|node| node.is_serving());
                !state.is_orderly || restarted.all(|node| node.keys.has_change)
            }),
            Property::<Self>::sometimes("an outdated disk is merged", |_, state| state.fleet.reported != 0),
            Property::<Self>::sometimes("an outdated disk is set aside", |model, state| {
                state.left.lost_disks == model.budget.lost_disks && state.fleet.has_new_disk()
            }),
        ]
    }
}

const SMALL: Budget = Budget { ticks: 2, stops: 3, lost_disks: 1 };

fn check(budget: Budget) {
    for change in [Change::Write, Change::Removal] {
        let checked = Disks { change, budget, without: None }.checker().spawn_dfs().join();
        println!("SOAK disks model: {change:?}, {budget:?}: {} states", checked.unique_state_count());
        checked.assert_properties();
    }
}

#[test]
#[ignore = "part of the soak `model`"]
fn changes_last_through_repeated_stops() {
    check(Budget { ticks: 2, stops: 4, lost_disks: 0 });
}

mod slow {
    use super::*;

    #[test]
    fn changes_last_through_a_stop_of_all_nodes() {
        check(SMALL);
    }

    #[test]
    fn the_model_checker_finds_a_violation_without_each_rule() {
        for (rule, change, property) in [
            (Rule::MergeUnlessCovered, Change::Write, CHANGE_SURVIVES),
            (Rule::PullBeforeReplacing, Change::Write, CHANGE_SURVIVES),
            (Rule::MarksFollowKeys, Change::Write, CHANGE_SURVIVES),
            (Rule::RecordLoads, Change::Removal, RETURN_IS_REPORTED),
            (Rule::SaveKeptSince, Change::Removal, RETURN_IS_REPORTED),
            (Rule::SkipAbsences, Change::Removal, RETURN_IS_REPORTED),
            (Rule::HoldExpiry, Change::Removal, NO_FALSE_ALARM),
            (Rule::WaitForMembers, Change::Write, NO_STALE_START),
            (Rule::WaitForLoads, Change::Write, NO_STALE_START),
            (Rule::CountEmptyMembers, Change::Write, WAIT_ENDS),
        ] {
            let checker = Disks { change, budget: SMALL, without: Some(rule) }.checker();
            let checked = checker.finish_when(HasDiscoveries::AllOf([property].into())).spawn_dfs().join();
            assert!(checked.discovery(property).is_some(), "{rule:?}");
        }
    }
}
