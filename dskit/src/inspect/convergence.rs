//! Chooses the stage on which each ring should converge while the fleet is between stages.
//!
//! The most advanced process is not always right: it may have lost an override, or a rollback may be under way.

use std::collections::{BTreeMap, BTreeSet};

use super::check::guards;
use super::fleet::{Fleet, RingView, Stages};
use super::observation::Store;
use super::report::GateReport;
use super::stage::{Stage, Step};
use annulus_core::migration::gate_table::Transition;
use annulus_core::migration::gate_table::{AGREEMENT, RUNTIME};

/// The stages that end a fleet's disagreement.
pub(super) struct Convergence<'a> {
    /// The stage that each ring's processes should be given, by key, if a change is known to be safe.
    targets: BTreeMap<&'a str, Stage>,
    /// The highest stage that remains after the processes that ran ahead have returned.
    pub(super) goal: Option<Stage>,
}

impl<'a> Convergence<'a> {
    /// Chooses the targets, given all gates other than `stage`.
    pub(super) fn of(fleet: &Fleet<'a>, gates: &[GateReport]) -> Self {
        let counted = || fleet.rings.iter().filter(|ring| ring.counts).filter_map(|ring| Some((ring, ring.stages?)));
        let mut this = Self { targets: BTreeMap::new(), goal: None };
        for (ring, own) in counted().filter(|(_, own)| own.low != own.high) {
            // Once a process is wired, its runtime file selects its stage.
            let may_wire = !gates.iter().any(|gate| gate.name == RUNTIME && gate.blocks());
            let target =
                settle(ring, own, gates).filter(|target| may_wire || own.low != Stage::Solo || !target.is_multi());
            this.targets.extend(target.map(|target| (ring.key, target)));
        }
        let goal = counted().filter_map(|(ring, _)| this.ceiling(ring)).max();
        // A ring that is entirely behind the others takes one step, if the gates allow that.
        for (ring, own) in counted().filter(|(_, own)| own.low == own.high && Some(own.low) < goal) {
            let next = own.low.next_step().map(Step::target).filter(|next| allows(gates, ring, *next, &[]));
            this.targets.extend(next.map(|target| (ring.key, target)));
        }
        Self { goal, ..this }
    }

    pub(super) fn target(&self, ring: &RingView<'_>) -> Option<Stage> {
        self.targets.get(ring.key).copied()
    }

    /// Returns the highest stage at which a process of the ring may stay.
    pub(super) fn ceiling(&self, ring: &RingView<'_>) -> Option<Stage> {
        let high = ring.stages?.high;
        Some(self.target(ring).map_or(high, |target| target.min(high)))
    }
}

/// Returns the target for a ring whose processes differ. A step that has begun is completed if that is safe. Otherwise
/// the minority joins the majority.
fn settle(ring: &RingView<'_>, own: Stages, gates: &[GateReport]) -> Option<Stage> {
    // Runtime files that differ are the usual cause of an incomplete step, and completing the step replaces them.
    let is_allowed = allows(gates, ring, own.high, &[AGREEMENT, RUNTIME]);
    let begun = own.low.next_step().filter(|step| step.target() == own.high);
    // Only the flip and the seal change the ring that a process sees.
    if begun.is_some_and(|step| is_allowed || !matches!(step, Step::Flip | Step::Seal)) {
        return Some(own.high);
    }
    // The last mirroring process keeps the old store current for readers that were not queried.
    majority(ring, own).filter(|stage| is_allowed || own.low != Stage::Flipped || *stage == Stage::Flipped)
}

/// Returns the stage of more than half of the ring's processes, including those that were not queried.
fn majority(ring: &RingView<'_>, own: Stages) -> Option<Stage> {
    let stage = ring.stage?;
    // Without the old store, its instances cannot be counted.
    if ring.primary_value().is_none() || (own.low < Stage::Flipped && ring.log.store(Store::Old).value().is_err()) {
        return None;
    }
    let mut unqueried: BTreeSet<_> = ring.instances().iter().map(|(id, _)| *id).collect();
    unqueried.extend([Store::Old, Store::Gossip].into_iter().flat_map(|store| ring.log.store(store).changing()));
    for id in ring.users.iter().filter_map(|user| user.ring.instance_id.as_deref()) {
        unqueried.remove(id);
    }
    let at_stage = ring.users.iter().filter(|user| user.stage == Ok(stage)).count();
    (at_stage * 2 > ring.users.len() + unqueried.len()).then_some(stage)
}

/// Returns `true` if no gate outside `ignored` blocks the step that takes the ring to `target`.
fn allows(gates: &[GateReport], ring: &RingView<'_>, target: Stage, ignored: &[&str]) -> bool {
    let applies = |gate: &GateReport| {
        gate.ring.as_deref().is_none_or(|key| key == ring.key)
            && !ignored.contains(&gate.name)
            && guards(gate, if target >= Stage::Sealed { Transition::Seal } else { Transition::Flip })
    };
    !gates.iter().any(|gate| gate.blocks() && applies(gate))
}
