//! Derives a node's stage from its migration status, and selects the gates that apply to each transition.

use std::collections::BTreeMap;

use super::epoch::{Epoch, Stage};
use crate::kv::StoreKind;
use crate::migration::gates::{
    BACKFILL, HEARTBEATS, KEYS, LAG, MEMBERS, MIRROR, MIRRORING, OUTBOX, PARITY, PREFIX, PRIMARY, PROPAGATION, SIZE,
};
pub(super) use crate::migration::gates::{OTHERS, VERSIONS};
use crate::migration::{MigrationStatus, Objection, Rollback, RuntimeMulti};

/// The name of the gate that is closed while a node is not ready to serve.
pub const READY: &str = "ready";
pub(super) const ISLANDS: &str = "islands";
pub(super) const STEADY: &str = "steady";
pub(super) const LOOKUPS: &str = "lookups";
pub(super) const WINDOW: &str = "window";
pub(super) const HEALTH: &str = "health";
pub(super) const WATCH: &str = "watch";
pub(super) const SKEW: &str = "skew";
pub(super) const MAJORITY: &str = "majority";
pub(super) const LEFTOVERS: &str = "leftovers";
const ROLLBACK: &str = "rollback";

/// A transition that gates can block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transition {
    Mirror,
    Shadow,
    Flip,
    /// The observation period after the canaries flip. A gate that stays closed here rolls the flip back.
    Soak,
    Seal,
    Finish,
    /// The rollback from the new store to the old one. No other backward transition has gates.
    Back,
}

/// Every gate, with the transitions that it blocks.
const GATES: &[(&str, &[Transition])] = {
    use Transition::{Back, Finish, Flip, Mirror, Seal, Shadow, Soak};
    &[
        (READY, &[Mirror, Shadow, Flip, Soak, Seal, Finish]),
        (MIRROR, &[Shadow, Flip, Soak, Back]),
        (KEYS, &[Mirror, Shadow, Flip, Soak, Back]),
        (SIZE, &[Mirror, Shadow, Flip, Soak, Back]),
        (BACKFILL, &[Shadow, Flip, Soak, Back]),
        (OUTBOX, &[Shadow, Flip, Soak, Back]),
        (LAG, &[Shadow, Flip, Soak, Back]),
        (PARITY, &[Shadow, Flip, Soak, Back]),
        // This gate never blocks a flip, because an old store that rejects writes is a reason to flip. If the new store
        // rejects the canaries' writes, it triggers a rollback.
        (PRIMARY, &[Soak]),
        (MEMBERS, &[Mirror, Shadow, Flip, Soak, Seal]),
        (PROPAGATION, &[Mirror, Shadow, Flip, Soak, Seal]),
        // A node discards the observations behind the next three gates when it flips, so they cannot be checked during
        // the canaries' soak.
        (HEARTBEATS, &[Flip]),
        (MIRRORING, &[Flip]),
        (PREFIX, &[Flip]),
        (ISLANDS, &[Mirror, Shadow, Flip, Seal]),
        (STEADY, &[Flip]),
        (LOOKUPS, &[Flip]),
        (WINDOW, &[Flip]),
        (HEALTH, &[Soak]),
        (WATCH, &[Soak]),
        (SKEW, &[Flip, Seal]),
        (VERSIONS, &[Mirror, Shadow, Flip, Seal]),
        // This gate is a summary of the gates that block a rollback, so it lists no transitions of its own.
        (ROLLBACK, &[]),
        // Evaluated for the whole fleet: see `advance`, `Fleet::minority` and `last_check`.
        (OTHERS, &[]),
        (MAJORITY, &[]),
        (LEFTOVERS, &[]),
    ]
};

/// Returns the names of all gates. Any of them can be overridden.
pub fn gates() -> impl Iterator<Item = &'static str> {
    GATES.iter().map(|(name, _)| *name)
}

impl Transition {
    /// Returns `None` if the transition has no gates.
    pub(super) const fn between(stage: Stage, next: Stage) -> Option<Self> {
        Some(match (stage, next) {
            (Stage::Wired, Stage::Dual) => Self::Mirror,
            (Stage::Dual, Stage::Shadow) => Self::Shadow,
            (Stage::Shadow, Stage::Flipped) => Self::Flip,
            (Stage::Flipped, Stage::Sealed) => Self::Seal,
            (Stage::Sealed, Stage::Clean) => Self::Finish,
            (Stage::Flipped, Stage::Shadow) => Self::Back,
            _ => return None,
        })
    }

    pub(super) fn waits_for(self, gate: &str) -> bool {
        GATES.iter().any(|(name, transitions)| *name == gate && transitions.contains(&self))
    }
}

/// Returns the stage that a node has reached in a migration from `from` to `to`.
///
/// Some stages have the same store settings, so the settings alone do not identify the stage. If they match `target`,
/// this returns `target`.
#[must_use]
pub fn reached(status: &MigrationStatus, target: Stage, (from, to): (StoreKind, StoreKind)) -> Stage {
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
    let of_stores = status.gates.iter().filter_map(|gate| Some((&*gate.name, gate.objection.as_ref()?)));
    let all = of_stores.chain(extra_blockers.iter().map(|(gate, objection)| (*gate, objection)));
    let mut closed = all.filter(|(gate, _)| transition.waits_for(gate));
    if transition != Transition::Back {
        return closed.map(|(gate, objection)| (gate.to_owned(), objection.clone())).collect();
    }
    let age_ms = match status.rollback {
        // Do not trust `Safe` unless the gates are open too. If the configuration lists the new store first, the multi
        // store mistakes it for the old one and reports a rollback as safe.
        Rollback::Safe if closed.next().is_none() => return BTreeMap::new(),
        Rollback::Stale { age_ms } => Some(age_ms),
        Rollback::Safe | Rollback::Impossible => None,
    };
    [(ROLLBACK.to_owned(), Objection::NoWayBack { age_ms })].into()
}
