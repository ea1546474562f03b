//! What whoever leads decides next.

use std::collections::BTreeSet;

use super::ack::{Ack, Fleet};
use super::epoch::{Epoch, EpochId, Stage, Step};
use super::gates::OTHERS;
use super::words::few;
use crate::migration::RuntimeMulti;

/// What comes after the last decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// The fleet is where it was to go.
    Done,
    /// Somebody has to do something first; each in words.
    Wait(Vec<String>),
    /// Those who went first are there and well, and have to stay so for a while longer.
    Watch,
    /// This decision. Who, why and when are left to whoever issues it.
    Issue(Box<Epoch>),
}

/// Says what the next decision is, by the last one and the answers to it. `late`: the fleet had its time for this step.
/// `soaked`: those who went first have been well for long enough.
#[must_use]
pub fn advance((id, latest): (&EpochId, &Epoch), fleet: &Fleet, late: bool, soaked: bool) -> Next {
    let (stage, goal) = (latest.stage, latest.goal);
    if fleet.nodes.is_empty() {
        // Nobody would object to anything.
        return Next::Wait(vec!["no node is seen that could answer".to_owned()]);
    }
    let issue = |stage, step, goal| Next::Issue(Box::new(latest.then(id, stage, step, goal)));
    match &latest.step {
        Step::Rest => match (stage.toward(goal), fleet.waits(id, |_, ack| away(ack, stage))) {
            (Some(next), _) => issue(stage, Step::Prepare { next }, goal),
            (None, waits) if waits.is_empty() => Next::Done,
            // Somebody took up another decision of this number, and will never take up this one.
            (None, _) if late && fleet.nodes.values().flatten().any(|ack| is_rival(&ack.epoch, id)) => {
                issue(stage, Step::Rest, goal)
            }
            // Who says nothing is asked before the next step.
            (None, _) if late => Next::Done,
            (None, waits) => Next::Wait(waits),
        },
        Step::Prepare { next } => {
            let objection = |_: &str, ack: &Ack| away(ack, stage).or_else(|| ack.objections(latest));
            let mut waits = fleet.waits(id, objection);
            waits.extend(by_hand(latest, *next, &fleet.others));
            match waits {
                waits if waits.is_empty() => {
                    let only = latest.canary.clone().filter(|_| (stage, *next) == (Stage::Shadow, Stage::Flipped));
                    issue(stage, Step::Commit { next: *next, only }, goal)
                }
                _ if late => issue(stage, Step::Rest, stage),
                waits => Next::Wait(waits),
            }
        }
        Step::Commit { next, only } => {
            let goes = |node: &str| only.as_ref().is_none_or(|only| only.contains(node));
            // One that was to go first and died may have died of it.
            let gone = only.iter().flatten().filter(|node| !fleet.nodes.contains_key(*node));
            let gone: Vec<String> = gone.map(|node| format!("{node} was to go first, and does not live")).collect();
            // Those who go first have to stay well.
            let unwell = |ack: &Ack| only.as_ref().and_then(|_| ack.objections(latest));
            let missing = |node: &str, ack: &Ack| match goes(node) {
                true => away(ack, *next).or_else(|| unwell(ack)),
                false => away(ack, stage),
            };
            let mut waits = fleet.waits(id, missing);
            // Who had no memory waits to be told once more, and everybody else is there.
            let mut but_fresh = fleet.waits(id, |node, ack| missing(node, ack).filter(|_| !(goes(node) && ack.fresh)));
            waits.extend(gone.iter().cloned());
            but_fresh.extend(gone);
            match (waits.is_empty(), only) {
                (true, None) => issue(*next, Step::Rest, goal),
                (true, Some(_)) => {
                    // The others said long ago that they could go.
                    let held = fleet.waits(id, |_, ack| ack.objections(latest));
                    match soaked {
                        true if held.is_empty() => issue(stage, Step::Commit { next: *next, only: None }, goal),
                        _ if late => issue(stage, Step::Return, stage),
                        true => Next::Wait(held),
                        false => Next::Watch,
                    }
                }
                (false, _) if but_fresh.is_empty() => issue(stage, latest.step.clone(), goal),
                (false, _) if late => issue(stage, Step::Return, stage),
                (false, _) => Next::Wait(waits),
            }
        }
        Step::Return => match fleet.waits(id, |_, ack| away(ack, stage)) {
            waits if waits.is_empty() => issue(stage, Step::Rest, goal),
            // As above.
            _ if late => issue(stage, Step::Return, goal),
            waits => Next::Wait(waits),
        },
    }
}

/// What somebody has to do first for members that follow no decisions. If they stayed behind, they would be two stages
/// away after this step: one side would write only to a store that the other does not read.
fn by_hand(latest: &Epoch, next: Stage, others: &BTreeSet<String>) -> Option<String> {
    let leaves_behind = matches!(
        (latest.stage, next),
        (Stage::Shadow, Stage::Flipped) | (Stage::Flipped, Stage::Sealed) | (Stage::Dual, Stage::Wired)
    );
    if !leaves_behind || others.is_empty() || latest.overrides.contains_key(OTHERS) {
        return None;
    }
    let RuntimeMulti { primary, mirror_enabled } = latest.stage.runtime(latest.from, latest.to);
    let (primary, mirror) = (primary.unwrap_or(latest.from), mirror_enabled.unwrap_or_default());
    let others = few(&others.iter().cloned().collect::<Vec<_>>());
    Some(format!(
        "{OTHERS}: give the command with --override {OTHERS}=REASON once the runtime file of those who follow no \
         decisions has multi_kv_config: {{ mirror_enabled: {mirror}, primary: {primary} }}: {others}"
    ))
}

/// Whether this is another decision under the same number.
fn is_rival(one: &EpochId, id: &EpochId) -> bool {
    one.number == id.number && one != id
}

fn away(ack: &Ack, stage: Stage) -> Option<String> {
    (ack.stage != stage).then(|| format!("is at {}, not at {stage}", ack.stage))
}

/// The decision by which the fleet has another goal.
///
/// # Errors
/// In words, when there is no way there.
pub fn aim((id, latest): (&EpochId, &Epoch), goal: Stage) -> Result<Epoch, String> {
    let Epoch { stage, step, .. } = latest;
    // The last store that is written by all is the one that is gone to.
    let furthest = match step {
        Step::Commit { next, .. } => (*stage).max(*next),
        _ => *stage,
    };
    if goal < furthest && furthest >= Stage::Sealed {
        return Err(format!(
            "the fleet is at {furthest}: {} is not written any more, so there is no way back",
            latest.from
        ));
    }
    let step = match step {
        // On the way there already.
        Step::Commit { next, .. } if (*stage < *next) == (*stage < goal) && *stage != goal => step.clone(),
        Step::Commit { .. } | Step::Return => Step::Return,
        Step::Prepare { .. } | Step::Rest => Step::Rest,
    };
    Ok(latest.then(id, *stage, step, goal))
}
