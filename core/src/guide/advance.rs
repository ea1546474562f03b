//! Computes the leader's next decision.

use std::collections::BTreeSet;

use super::ack::{Ack, Fleet, stage_mismatch};
use super::epoch::{Epoch, EpochId, Stage, Step};
use super::verdict::{StepCheck, describe};
use crate::wording::list;

/// Maximum number of canaries that a reason names.
const MAX_NAMED: usize = 10;

/// The leader's next action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// The fleet has reached its goal.
    Done,
    /// Progress is blocked. Holds a description of each blocker.
    Wait(Vec<String>),
    /// The canaries have flipped and are healthy, but their soak time has not elapsed.
    Soak,
    /// Issue this decision. The caller sets its issuer, reason and timestamp.
    Issue(Box<Epoch>),
}

/// Returns the next action, given the latest decision and the fleet's acknowledgements.
///
/// `timed_out` means that the current step has timed out. `soaked` means that the canaries have been healthy for the soak
/// time.
#[must_use]
pub fn advance((id, latest): (&EpochId, &Epoch), fleet: &Fleet, timed_out: bool, soaked: bool) -> Next {
    let stage = latest.stage;
    let goal = latest.goal;
    if fleet.nodes.is_empty() {
        // With no nodes, every check would pass vacuously.
        return Next::Wait(vec!["no live node is visible to acknowledge the decision".to_owned()]);
    }
    let issue = |stage, step, goal| Next::Issue(Box::new(latest.successor(id, stage, step, goal)));
    match &latest.step {
        Step::Rest => match (stage.toward(goal), fleet.blockers(id, |_, ack| stage_mismatch(ack, stage))) {
            (Some(next), _) => issue(stage, Step::Prepare { next }, goal),
            (None, waits) if waits.is_empty() => Next::Done,
            // Some node adopted a conflicting decision with the same number and will never adopt this one. Reissue it
            // under a new number.
            (None, _) if timed_out && fleet.nodes.values().flatten().any(|ack| is_conflicting(&ack.epoch, id)) => {
                issue(stage, Step::Rest, goal)
            }
            // Finish despite unresponsive nodes. They are checked again before the next step.
            (None, _) if timed_out => Next::Done,
            (None, waits) => Next::Wait(waits),
        },
        Step::Prepare { next } => {
            let check = StepCheck { fleet, stores: (latest.from, latest.to), overrides: &latest.overrides };
            match describe(&check.verdict(Some(id), &[stage, *next]).blockers) {
                waits if waits.is_empty() => {
                    let only = latest.canary.clone().filter(|_| (stage, *next) == (Stage::Shadow, Stage::Flipped));
                    issue(stage, Step::Commit { next: *next, only }, goal)
                }
                _ if timed_out => issue(stage, Step::Rest, stage),
                waits => Next::Wait(waits),
            }
        }
        Step::Commit { next, only } => {
            let is_included = |node: &str| only.as_ref().is_none_or(|only| only.contains(node));
            // A canary that is no longer alive blocks the commit, because the flip may have caused its death.
            let gone = only.iter().flatten().filter(|node| !fleet.nodes.contains_key(*node));
            let gone: Vec<String> = gone.map(|node| format!("canary {node} is not alive")).collect();
            // Canaries must stay healthy.
            let unhealthy = |ack: &Ack| only.as_ref().and_then(|_| ack.describe_blockers(latest));
            let missing = |node: &str, ack: &Ack| match is_included(node) {
                true => stage_mismatch(ack, *next).or_else(|| unhealthy(ack)),
                false => stage_mismatch(ack, stage),
            };
            let mut waits = fleet.blockers(id, missing);
            // A `fresh` node does not apply the first commit that it sees. If such nodes are the only blockers, the
            // commit is reissued under a new number so that they apply it.
            let mut but_fresh =
                fleet.blockers(id, |node, ack| missing(node, ack).filter(|_| !(is_included(node) && ack.fresh)));
            waits.extend(gone.iter().cloned());
            but_fresh.extend(gone);
            match (waits.is_empty(), only) {
                (true, None) => issue(*next, Step::Rest, goal),
                (true, Some(_)) => {
                    // Check the gates of the non-canary nodes again, because their acknowledgements of the prepare step
                    // are old by now.
                    let held = fleet.blockers(id, |_, ack| ack.describe_blockers(latest));
                    match soaked {
                        true if held.is_empty() => issue(stage, Step::Commit { next: *next, only: None }, goal),
                        _ if timed_out => issue(stage, Step::Return, stage),
                        true => Next::Wait(held),
                        false => Next::Soak,
                    }
                }
                (false, _) if but_fresh.is_empty() => issue(stage, latest.step.clone(), goal),
                (false, _) if timed_out => issue(stage, Step::Return, stage),
                (false, _) => Next::Wait(waits),
            }
        }
        Step::Return => match fleet.blockers(id, |_, ack| stage_mismatch(ack, stage)) {
            waits if waits.is_empty() => issue(stage, Step::Rest, goal),
            // Reissue, in case a node adopted a rival decision with this number.
            _ if timed_out => issue(stage, Step::Return, goal),
            waits => Next::Wait(waits),
        },
    }
}

/// Returns the decision that takes the canaries that have left gracefully out of a canary commit, if there are any.
///
/// The other canaries carry on. Without any, the fleet returns, because no node would have tried the new store.
pub(super) fn without_departed(id: &EpochId, latest: &Epoch, has_left: impl Fn(&str) -> bool) -> Option<Epoch> {
    let Step::Commit { next, only: Some(canaries) } = &latest.step else { return None };
    let staying: BTreeSet<String> = canaries.iter().filter(|node| !has_left(node)).cloned().collect();
    if staying.len() == canaries.len() {
        return None;
    }
    if staying.is_empty() {
        let names = list(canaries, MAX_NAMED);
        let reason = format!("every canary has left the fleet ({names}); repeat the flip with a running node");
        return Some(Epoch { reason, ..latest.successor(id, latest.stage, Step::Return, latest.stage) });
    }
    let step = Step::Commit { next: *next, only: Some(staying.clone()) };
    Some(Epoch { canary: Some(staying), ..latest.successor(id, latest.stage, step, latest.goal) })
}

/// Returns whether `one` is a different decision with the same number as `id`.
fn is_conflicting(one: &EpochId, id: &EpochId) -> bool {
    one.number == id.number && one != id
}

/// Returns the decision that changes the fleet's goal to `goal`.
///
/// # Errors
/// Returns a message if `goal` is an earlier stage and the fleet is sealed or is committing the seal.
pub fn retarget((id, latest): (&EpochId, &Epoch), goal: Stage) -> Result<Epoch, String> {
    let Epoch { stage, step, .. } = latest;
    // If a commit is in progress, use the later of its two stages. During the seal, some nodes may already have stopped
    // writing to the old store.
    let furthest = match step {
        Step::Commit { next, .. } => (*stage).max(*next),
        _ => *stage,
    };
    if goal < furthest && furthest >= Stage::Sealed {
        return Err(format!("cannot roll back: the fleet is at {furthest} and no longer writes to {}", latest.from));
    }
    let step = match step {
        // The current commit already moves toward the new goal.
        Step::Commit { next, .. } if (*stage < *next) == (*stage < goal) && *stage != goal => step.clone(),
        Step::Commit { .. } | Step::Return => Step::Return,
        Step::Prepare { .. } | Step::Rest => Step::Rest,
    };
    Ok(latest.successor(id, *stage, step, goal))
}
