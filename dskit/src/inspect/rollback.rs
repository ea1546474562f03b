//! Evaluates the return of reads to the old store.
//!
//! A rollback that is under way looks the same as an incomplete flip, so only the operator can tell them apart.

use std::collections::BTreeSet;

use super::admission::Admission;
use super::advice;
use super::check::guards;
use super::fleet::{Fleet, RingView};
use super::gates;
use super::report::{Change, GateReport, Report, RollbackReport, Safety};
use super::stage::Stage;
use super::state::UNKNOWN_STAGE;
use annulus_core::migration::GateState;
use annulus_core::migration::gate_table::Transition;
use annulus_core::migration::gate_table::{ISLANDS, LEFTOVERS, MERGE, OTHERS, READERS, RING, SOURCES, STAGE};

/// The gates that show which store every process reads, and that the processes are one cluster.
const COMPLETION_GATES: [&str; 6] = [SOURCES, MERGE, STAGE, RING, ISLANDS, OTHERS];

/// Returns whether a fleet that is migrating to `stage` could roll back instead, given the gates of its next step.
pub(super) fn outlook(fleet: &Fleet<'_>, stage: Stage, gates: &[GateReport]) -> Option<RollbackReport> {
    let old = fleet.old_store_name();
    match stage {
        Stage::Solo | Stage::Wired | Stage::Dual => None,
        Stage::Flipped => {
            let relevant = gates.iter().filter(|gate| {
                guards(gate, Transition::Rollback) || (gate.name == STAGE && gate.state == GateState::Unknown)
            });
            let blocking: BTreeSet<_> = relevant.clone().filter(|gate| gate.blocks()).map(|gate| gate.name).collect();
            let reason = if blocking.is_empty() {
                format!("{old} has a current copy of every ring")
            } else {
                format!("the copy in {old} is not confirmed by these gates: {}", Vec::from_iter(blocking).join(", "))
            };
            Some(RollbackReport {
                verdict: Safety::of(relevant),
                reason,
                changes: return_to(fleet, gates, Stage::Dual),
            })
        }
        Stage::Sealed => Some(RollbackReport {
            verdict: Safety::Unsafe,
            reason: format!("writes are not mirrored to {old}. Resume mirroring and inspect again before a rollback"),
            changes: return_to(fleet, gates, Stage::Flipped),
        }),
        Stage::Finished => Some(RollbackReport {
            verdict: Safety::Unsafe,
            reason: format!("{old} is not configured, so a return takes a new migration"),
            changes: Vec::new(),
        }),
    }
}

/// Returns the verdict on a rollback that the operator wants to start or complete.
pub(super) fn report(fleet: &Fleet<'_>, overrides: &[&str]) -> Report {
    let is_pending = fleet.has_reached(Stage::Flipped);
    let is_decisive =
        |gate: &GateReport| COMPLETION_GATES.contains(&gate.name) || (is_pending && guards(gate, Transition::Rollback));
    let gates = gates::evaluate(fleet)
        .into_iter()
        .chain(gates::stages::during_rollback(fleet))
        // These gates concern only the seal and the last step.
        .filter(|gate| ![READERS, LEFTOVERS].contains(&gate.name))
        .map(|gate| if is_decisive(&gate) { gate.with_overrides(overrides) } else { into_warning(gate) });
    let report = Report::without_advice(fleet, gates.collect());
    let must_mirror = report.gates.iter().any(|gate| gate.name == STAGE && gate.is_closed());
    let changes = match report.stage {
        Some(Stage::Finished) => Vec::new(),
        _ => return_to(fleet, &report.gates, if must_mirror { Stage::Flipped } else { Stage::Dual }),
    };
    Report {
        rolling_back: true,
        summary: gates::with_missing_roles(fleet, summary(fleet, report.verdict)),
        remedy: must_mirror && !changes.is_empty(),
        changes,
        ..report
    }
}

/// Returns the changes that take the rings with a process beyond `target` to that stage.
fn return_to(fleet: &Fleet<'_>, gates: &[GateReport], target: Stage) -> Vec<Change> {
    if gates::has_merged(gates) {
        return Vec::new();
    }
    let is_beyond = |ring: &RingView<'_>| ring.counts && ring.stages.is_some_and(|stages| stages.high > target);
    advice::reach(fleet, &Admission::of(fleet, gates), |ring| is_beyond(ring).then_some(target))
}

/// Opens a gate on which the rollback does not depend, and keeps its faults as a warning.
fn into_warning(gate: GateReport) -> GateReport {
    if gate.state == GateState::Open {
        return gate;
    }
    GateReport {
        state: GateState::Open,
        reason: "the rollback does not depend on this gate".to_owned(),
        blame: Vec::new(),
        warning: Some(gate.messages.join("; ")),
        ..gate
    }
}

fn summary(fleet: &Fleet<'_>, verdict: Safety) -> String {
    let Some(stages) = fleet.stages else { return UNKNOWN_STAGE.to_owned() };
    let old = fleet.old_store_name();
    match (stages.high >= Stage::Flipped, verdict) {
        _ if stages.low == Stage::Finished => {
            "Only memberlist is configured, so a return takes a new migration.".to_owned()
        }
        (true, Safety::Safe) => format!("It is safe to return reads to {old}."),
        (true, Safety::Unsafe) => format!("It is not safe to return reads to {old}."),
        (true, Safety::Unknown) => format!("It is not known whether it is safe to return reads to {old}."),
        (false, Safety::Safe) => format!("The rollback is complete: the migrating rings are read from {old}."),
        (false, Safety::Unsafe) => format!("The queried processes read {old}, but a fault remains."),
        (false, Safety::Unknown) => "It is not known whether the rollback is complete.".to_owned(),
    }
}
