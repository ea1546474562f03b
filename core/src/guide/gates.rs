//! Derives a node's stage from its migration status, and selects the gates that apply to each transition.

use std::collections::BTreeMap;

use super::epoch::{Epoch, Stage};
use crate::cold::CollectMap as _;
use crate::kv::StoreName;
use crate::migration::gates::{ROLLBACK, Transition, rollback_objection};
use crate::migration::{MigrationStatus, Objection, RuntimeMulti};

impl Transition {
    /// Returns `None` if the transition has no gates.
    pub(super) const fn between(stage: Stage, next: Stage) -> Option<Self> {
        Some(match (stage, next) {
            (Stage::Wired, Stage::Dual) => Self::Mirror,
            (Stage::Dual, Stage::Shadow) => Self::Backfill,
            (Stage::Shadow, Stage::Flipped) => Self::Flip,
            (Stage::Flipped, Stage::Sealed) => Self::Seal,
            (Stage::Sealed, Stage::Clean) => Self::Finish,
            (Stage::Flipped, Stage::Shadow) => Self::Rollback,
            (Stage::Dual, Stage::Wired) => Self::Abort,
            _ => return None,
        })
    }
}

/// Returns the stage that a node has reached in a migration from `from` to `to`.
///
/// Some stages have the same store settings, so the settings alone do not identify the stage. If they match `target`,
/// this returns `target`.
#[must_use]
pub fn reached(status: &MigrationStatus, target: Stage, (from, to): (StoreName, StoreName)) -> Stage {
    let is = |stage: Stage| {
        let RuntimeMulti { primary, mirror_enabled } = stage.runtime(from, to);
        Some(status.primary) == primary && Some(status.mirror_enabled) == mirror_enabled
    };
    let is_there = is(target) && status.pending_flip.is_none() && !status.waiting_for_runtime;
    if is_there { target } else { Stage::ALL.into_iter().find(|stage| is(*stage)).unwrap_or(Stage::Wired) }
}

/// Returns the stage that a node has reached, using the decision `epoch` to distinguish `Shadow` from `Dual`.
///
/// Both stages have the same store settings, so [`reached`] returns `Dual` for a node that is waiting to move from
/// `Shadow` to `Flipped`. This function returns `Shadow` in that case.
pub(super) fn reached_under(epoch: &Epoch, status: &MigrationStatus, target: Stage) -> Stage {
    match (epoch.stage, target, reached(status, target, (epoch.from, epoch.to))) {
        (Stage::Shadow, Stage::Flipped, Stage::Dual) => Stage::Shadow,
        (.., stage) => stage,
    }
}

/// Returns the closed gates, from `status` and `extra_blockers`, that block `transition`.
pub(super) fn closed(
    status: &MigrationStatus,
    extra_blockers: &[(&str, Objection)],
    transition: Transition,
) -> BTreeMap<String, Objection> {
    if transition == Transition::Rollback {
        return rollback_objection(status).map(|objection| (ROLLBACK.to_owned(), objection)).into_iter().collect_map();
    }

    // Canaries cannot return to an old store that has failed, and the other nodes should leave it too.
    let is_excused =
        |why: &Objection| transition == Transition::Soak && status.secondary_fails && awaits_secondary(why);
    let of_stores = status.gates.iter().filter_map(|gate| Some((&*gate.name, gate.objection.as_ref()?)));
    let all = of_stores.chain(extra_blockers.iter().map(|(gate, objection)| (*gate, objection)));
    let closed = all.filter(|(gate, why)| transition.waits_for(gate) && !is_excused(why));
    closed.map(|(gate, objection)| (gate.to_owned(), objection.clone())).collect_map()
}

/// Returns whether an outage of the secondary causes this objection by itself.
const fn awaits_secondary(objection: &Objection) -> bool {
    matches!(
        objection,
        Objection::BackfillRuns { .. }
            | Objection::OutboxWaits { .. }
            | Objection::MirrorLags { .. }
            | Objection::NotCompared { .. }
            // The heartbeats of the nodes that have not flipped wait for that store first.
            | Objection::StaleRing { .. }
    )
}
