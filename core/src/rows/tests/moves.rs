//! An exhaustive model of one row while instances join, leave and lose their disks.
//!
//! Steps, wishes, replicas, majorities, the keys to pull, readiness and the end of a leave come from the real code.
//! [`fleet`] models the messages around them. Instances learn records late or never, so any of them can miss a survey,
//! and callers use any earlier record. A proposal is decided long after its survey, but at once and without a rival:
//! see [the agreement](super::agreement). Pages, versions, foundings and accepted losses are not modelled.

mod fleet;

use stateright::{Checker as _, HasDiscoveries, Model, Property};

use self::fleet::{Fleet, Omission};

const READS_FIND_IT: &str = "a read returns the row once it is acknowledged";
const MAJORITY_KEEPS_IT: &str = "a majority of the installed replicas has the row, or has lost it with its disk";
const LEAVE_IS_FINAL: &str = "no layout names a disk whose leave was clean";
const QUORUM_REMAINS: &str = "the disks of a quorum of the installed layout remain";

/// The instances, and their part in a history.
#[derive(Clone, Copy, Debug)]
struct Scenario {
    members: &'static str,
    joining: &'static str,
    /// The instances that may begin to leave at any time.
    leaving: &'static str,
    /// The instances that lose their disks in this order, each once the one before is ready.
    emptied: &'static str,
    steps: usize,
    /// Whether members may leave a part of their pulls to the logs. In the model, the logs find nothing.
    has_logs: bool,
    /// The description of a state that the history must reach.
    goal: &'static str,
}

const MOVED: &str = "the row has moved, and an earlier replica has removed it";
const LEFT: &str = "an instance has left";
const ABANDONED: &str = "a layout is abandoned after the row was acknowledged";
const OVERTAKEN: &str = "a layout is installed before its new member has the row";
const REFILLED: &str = "the last emptied instance is ready, and has the row";

const JOIN: Scenario =
    Scenario { members: "a1 b1 c2", joining: "c1", leaving: "", emptied: "", steps: 2, has_logs: false, goal: MOVED };
const REPLACEMENT: Scenario = Scenario { leaving: "c2", goal: LEFT, ..JOIN };
const SECOND_THOUGHTS: Scenario = Scenario { leaving: "c1", goal: LEFT, ..JOIN };
const REFILL: Scenario = Scenario { joining: "", emptied: "a1", goal: REFILLED, ..JOIN };
const ROLL: Scenario = Scenario { emptied: "a1 b1 c2", steps: 6, ..REFILL };

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    /// Begins another attempt of the write, with the record of this step.
    Write(usize),
    Store(usize),
    Learn {
        node: usize,
        step: usize,
    },
    Propose,
    Decide,
    Pull {
        node: usize,
        skipped: usize,
    },
    PullEssentials {
        node: usize,
        skipped: usize,
    },
    PullFromLogs(usize),
    Repair(usize),
    Remove(usize),
    BeginLeave(usize),
    EndLeave(usize),
    EmptyDisk,
}

struct Moves {
    scenario: Scenario,
    without: Option<Omission>,
}

impl Model for Moves {
    type State = Fleet;
    type Action = Action;

    fn init_states(&self) -> Vec<Fleet> {
        vec![Fleet::new(self.scenario.members, self.scenario.joining, self.without)]
    }

    fn actions(&self, fleet: &Fleet, actions: &mut Vec<Action>) {
        let latest = fleet.latest();
        actions.extend((0..=latest).filter(|_| !fleet.is_acknowledged).map(Action::Write));
        actions.extend((latest < self.scenario.steps).then_some(Action::Propose));
        actions.extend([Action::Decide, Action::EmptyDisk]);
        for (node, one) in fleet.nodes.iter().enumerate().filter(|(_, one)| !one.has_left) {
            actions.extend((one.step.map_or(0, |step| step + 1)..=latest).map(|step| Action::Learn { node, step }));
            actions.extend((0..fleet.nodes.len()).map(|skipped| Action::Pull { node, skipped }));
            actions.extend([Action::Store(node), Action::Repair(node), Action::Remove(node)]);
            if self.scenario.has_logs {
                actions.extend((0..fleet.nodes.len()).map(|skipped| Action::PullEssentials { node, skipped }));
                actions.push(Action::PullFromLogs(node));
            }
            if self.scenario.leaving.contains(one.id) {
                actions.push(if one.upkeep.is_leaving { Action::EndLeave(node) } else { Action::BeginLeave(node) });
            }
        }
    }

    fn next_state(&self, before: &Fleet, action: Action) -> Option<Fleet> {
        let mut fleet = before.clone();
        match action {
            Action::Write(step) => fleet.write(step)?,
            Action::Store(node) => fleet.store(node)?,
            Action::Learn { node, step } => fleet.learn(node, step),
            Action::Propose => fleet.propose()?,
            Action::Decide => fleet.decide()?,
            Action::Pull { node, skipped } => fleet.pull(node, skipped)?,
            Action::PullEssentials { node, skipped } => fleet.pull_essentials(node, skipped)?,
            Action::PullFromLogs(node) => fleet.pull_from_logs(node)?,
            Action::Repair(node) => fleet.repair(node)?,
            Action::Remove(node) => fleet.remove(node)?,
            Action::BeginLeave(node) => fleet.nodes[node].upkeep.is_leaving = true,
            Action::EndLeave(node) => fleet.end_leave(node)?,
            Action::EmptyDisk => fleet.empty_next_disk(self.scenario.emptied)?,
        }
        fleet.note_empty_replies();
        Some(fleet)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let goal: fn(&Self, &Fleet) -> bool = match self.scenario.goal {
            MOVED => |_, fleet| {
                fleet.is_acknowledged && fleet.has_removed && fleet.node("c1").has_row && !fleet.node("c2").has_row
            },
            LEFT => |_, fleet| fleet.is_acknowledged && fleet.nodes.iter().any(|node| node.has_left),
            _ => |model, fleet| {
                let last = model.scenario.emptied.split_whitespace().last().unwrap();
                fleet.is_acknowledged && fleet.node(last).is_new && fleet.node(last).has_row && fleet.is_ready(last)
            },
        };
        let mut properties = vec![
            Property::<Self>::always(READS_FIND_IT, |_, fleet| !fleet.can_miss_row()),
            Property::<Self>::always(MAJORITY_KEEPS_IT, |_, fleet| {
                let lacking = fleet.select(|node| !node.has_row);
                let keeps = |disk| !fleet.has_disk(lacking, disk);
                !fleet.is_acknowledged || fleet.steps[fleet.latest()].needs[0].is_met(keeps)
            }),
            Property::<Self>::always(LEAVE_IS_FINAL, |_, fleet| {
                fleet.nodes.iter().all(|node| !node.has_left || !fleet.record(fleet.latest()).names(node.disk))
            }),
            Property::<Self>::always(QUORUM_REMAINS, |_, fleet| {
                fleet.has_quorum(fleet.latest(), fleet.select(|node| !node.has_left))
            }),
            Property::<Self>::sometimes(self.scenario.goal, goal),
            Property::<Self>::sometimes(OVERTAKEN, |_, fleet| {
                let installed = &fleet.record(fleet.latest()).installed;
                let mut new = fleet.nodes.iter().filter(|node| !fleet.record(0).names(node.disk));
                fleet.is_acknowledged && new.any(|node| installed.names(node.disk) && !node.has_row)
            }),
        ];
        if !self.scenario.joining.is_empty() {
            properties.push(Property::<Self>::sometimes(ABANDONED, |_, fleet| {
                let is_abandoned = || fleet.record(1).pending.is_some() && fleet.record(2).begun.number == 0;
                fleet.is_acknowledged && fleet.latest() >= 2 && is_abandoned()
            }));
        }
        properties
    }
}

fn check(scenario: Scenario) {
    let checked = Moves { scenario, without: None }.checker().spawn_dfs().join();
    println!("SOAK row model: {scenario:?}: {} states", checked.unique_state_count());
    checked.assert_properties();
}

#[test]
fn a_row_stays_readable_while_an_empty_disk_is_filled() {
    check(REFILL);
}

#[test]
#[ignore = "part of the soak `model`"]
fn a_row_stays_readable_through_several_changes() {
    check(Scenario { steps: 4, ..REPLACEMENT });
}

mod slow {
    use super::*;

    #[test]
    fn a_row_stays_readable_while_it_moves_to_a_new_instance() {
        check(JOIN);
    }

    #[test]
    fn a_row_stays_readable_while_its_replica_is_replaced() {
        check(REPLACEMENT);
    }

    #[test]
    fn an_instance_that_leaves_while_it_joins_does_not_become_a_member_later() {
        check(SECOND_THOUGHTS);
    }

    #[test]
    fn a_row_survives_a_rolling_restart_onto_empty_disks() {
        check(ROLL);
    }

    #[test]
    fn no_row_depends_on_a_log() {
        check(Scenario { has_logs: true, ..JOIN });
        check(Scenario { has_logs: true, ..REFILL });
    }

    #[test]
    fn the_model_checker_finds_a_violation_without_each_rule() {
        for (omission, scenario, property) in [
            (Omission::PendingMajority, JOIN, READS_FIND_IT),
            (Omission::StepOfResponse, JOIN, READS_FIND_IT),
            (Omission::DiskIds, REFILL, READS_FIND_IT),
            (Omission::Pull, JOIN, READS_FIND_IT),
            (Omission::WaitForEssentials, Scenario { has_logs: true, ..JOIN }, READS_FIND_IT),
            (Omission::SourcesSave, JOIN, MAJORITY_KEEPS_IT),
            (Omission::Confirm, JOIN, MAJORITY_KEEPS_IT),
            (Omission::WaitToLeave, REPLACEMENT, MAJORITY_KEEPS_IT),
            (Omission::Offers, SECOND_THOUGHTS, LEAVE_IS_FINAL),
            (Omission::WaitForReadiness, ROLL, QUORUM_REMAINS),
        ] {
            let checker = Moves { scenario, without: Some(omission) }.checker();
            let checked = checker.finish_when(HasDiscoveries::AllOf([property].into())).spawn_dfs().join();
            assert!(checked.discovery(property).is_some(), "{omission:?}");
        }
    }
}
