//! Evaluates the migration gates (preconditions for the next step) that depend on the node's rings, members and
//! readiness rather than on its stores.

use std::sync::Arc;
use std::time::Duration;

use annulus_core::guide::{Coordinator, RingGates, RingObservation, Stage};
use annulus_core::migration::gate_table::READY;
use annulus_core::migration::{Objection, Side};
use annulus_core::ring::Snapshot;
use parking_lot::Mutex;

use super::shared::GuideShared;
use crate::actors::diagnostics::problems::Severity;
use crate::actors::membership::members::Members;
use crate::actors::migration::mirror::shared::MirrorShared;
use crate::actors::ring::published::Published;
use crate::actors::ring::watcher::shadow::ShadowRing;

/// Interval at which a node checks its own progress, and the leader checks the acknowledgements.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A ring of the node, with its gates.
pub(crate) struct GatedRing {
    pub(crate) snapshot: Arc<Published<Snapshot>>,
    pub(crate) shadow: Option<Arc<ShadowRing>>,
    pub(crate) gates: Mutex<RingGates>,
}

/// Returns the closed gates, excluding those that the multi store evaluates.
pub(super) fn closed_gates(
    own: &str,
    rings: &[GatedRing],
    members: &Members,
    mirror: &MirrorShared,
    is_canary: bool,
) -> Vec<(&'static str, Objection)> {
    let now = mirror.env.now();
    let gossip = mirror.propagation.as_ref().and_then(|propagation| propagation.arrival(now)?.worst);
    let window =
        CHECK_INTERVAL + gossip.unwrap_or_default() + Duration::from_millis(mirror.status.load().mirror_lag_ms);
    let mut closed = Vec::new();
    for GatedRing { snapshot, shadow, gates } in rings {
        let ring = snapshot.load();
        let mismatches = shadow.as_ref().map_or(0, |shadow| shadow.mismatched());
        let sight = RingObservation { own, ring: &ring, members: &members.list, mismatches, window, is_canary };
        closed.extend(gates.lock().evaluate(&sight, now));
    }
    let problem = mirror.events.current_problems().into_iter().find(|problem| problem.severity == Severity::NotReady);
    closed.extend(problem.map(|problem| (READY, Objection::NotReady { problem: problem.to_string() })));
    closed
}

/// Evaluates the gate `disks`.
pub(super) fn disk_objection(shared: &GuideShared, state: &Coordinator) -> Option<Objection> {
    let mirror = &shared.mirror;
    match state.target() {
        Some((_, epoch)) => mirror.disk_objection(epoch.from, epoch.to, epoch.stage >= Stage::Flipped),
        None => {
            let has_flipped = mirror.view.load().primary == Side::B;
            mirror.disk_objection(mirror.config.primary, mirror.config.secondary, has_flipped)
        }
    }
}
