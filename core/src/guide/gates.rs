//! What a node's migration says about a stage: whether it is there, and whether it could go to the next one.

use std::collections::BTreeMap;

use super::epoch::Stage;
use crate::kv::StoreKind;
use crate::migration::{MigrationStatus, Objection, Rollback, RuntimeMulti};

/// The gate of a node that is not ready to serve.
pub const READY: &str = "ready";
pub(super) const ISLANDS: &str = "islands";
pub(super) const STEADY: &str = "steady";
pub(super) const LOOKUPS: &str = "lookups";
pub(super) const WINDOW: &str = "window";
pub(super) const HEALTH: &str = "health";
pub(super) const WATCH: &str = "watch";
pub(super) const SKEW: &str = "skew";
pub(super) const VERSIONS: &str = "versions";
pub(super) const OTHERS: &str = "others";
pub(super) const MAJORITY: &str = "majority";
pub(super) const LEFTOVERS: &str = "leftovers";
const ROLLBACK: &str = "rollback";

/// What a gate may hold up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Passage {
    Mirror,
    Shadow,
    Flip,
    /// The time after the flip of those who go first: what closes there sends all back.
    Soak,
    Seal,
    Finish,
    /// From the new store to the old one. All other ways back are open.
    Back,
}

/// Every gate, with what it holds up.
const TABLE: &[(&str, &[Passage])] = {
    use Passage::{Back, Finish, Flip, Mirror, Seal, Shadow, Soak};
    &[
        (READY, &[Mirror, Shadow, Flip, Soak, Seal, Finish]),
        ("mirror", &[Shadow, Flip, Soak, Back]),
        ("keys", &[Mirror, Shadow, Flip, Soak, Back]),
        ("size", &[Mirror, Shadow, Flip, Soak, Back]),
        ("backfill", &[Shadow, Flip, Soak, Back]),
        ("outbox", &[Shadow, Flip, Soak, Back]),
        ("lag", &[Shadow, Flip, Soak, Back]),
        ("parity", &[Shadow, Flip, Soak, Back]),
        // An old store that takes no writes is a reason to leave it; a new one, to come back.
        ("primary", &[Soak]),
        ("members", &[Mirror, Shadow, Flip, Soak, Seal]),
        ("propagation", &[Mirror, Shadow, Flip, Soak, Seal]),
        (ISLANDS, &[Mirror, Shadow, Flip, Seal]),
        (STEADY, &[Flip]),
        (LOOKUPS, &[Flip]),
        (WINDOW, &[Flip]),
        (HEALTH, &[Soak]),
        (WATCH, &[Soak]),
        (SKEW, &[Flip, Seal]),
        (VERSIONS, &[Mirror, Shadow, Flip, Seal]),
        // Stands for all that hold up the way back.
        (ROLLBACK, &[]),
        // No node's: see `advance`, `Fleet::minority` and `seal`.
        (OTHERS, &[]),
        (MAJORITY, &[]),
        (LEFTOVERS, &[]),
    ]
};

/// All gates. Each can be overridden.
pub fn gates() -> impl Iterator<Item = &'static str> {
    TABLE.iter().map(|(name, _)| *name)
}

impl Passage {
    /// `None` where no gate stands between the two.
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
        TABLE.iter().any(|(name, passages)| *name == gate && passages.contains(&self))
    }
}

/// Where a node is that was told to be at `target`, in a move between these stores. Stages that do the same with the
/// stores cannot be told apart, so it is where it was told to be as soon as it could be there.
#[must_use]
pub fn reached(status: &MigrationStatus, target: Stage, (from, to): (StoreKind, StoreKind)) -> Stage {
    let is = |stage: Stage| {
        let RuntimeMulti { primary, mirror_enabled } = stage.runtime(from, to);
        Some(status.primary) == primary && Some(status.mirror_enabled) == mirror_enabled
    };
    let is_there = is(target) && status.pending_flip.is_none() && !status.waiting_for_runtime;
    if is_there { target } else { Stage::ALL.into_iter().find(|stage| is(*stage)).unwrap_or(Stage::Wired) }
}

/// What holds a node up: of the multi store's closed gates and of those `besides`, the ones that count here.
pub(super) fn closed(
    status: &MigrationStatus,
    besides: &[(&str, Objection)],
    passage: Passage,
) -> BTreeMap<String, Objection> {
    let of_stores = status.gates.iter().filter_map(|gate| Some((&*gate.name, gate.objection.as_ref()?)));
    let all = of_stores.chain(besides.iter().map(|(gate, objection)| (*gate, objection)));
    let mut closed = all.filter(|(gate, _)| passage.waits_for(gate));
    if passage != Passage::Back {
        return closed.map(|(gate, objection)| (gate.to_owned(), objection.clone())).collect();
    }
    let age_ms = match status.rollback {
        // Where the configuration names the new store first, the multi store takes it for the old one and says that
        // the way back is safe. So the gates are asked as well.
        Rollback::Safe if closed.next().is_none() => return BTreeMap::new(),
        Rollback::Stale { age_ms } => Some(age_ms),
        Rollback::Safe | Rollback::Impossible => None,
    };
    [(ROLLBACK.to_owned(), Objection::NoWayBack { age_ms })].into()
}
