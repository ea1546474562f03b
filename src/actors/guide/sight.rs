//! Evaluates the migration gates that depend on the node's rings, members and readiness rather than on its stores.

use std::sync::Arc;
use std::time::Duration;

use annulus_core::guide::{READY, RingGates, RingSight};
use annulus_core::migration::Objection;
use annulus_core::ring::Snapshot;
use arc_swap::ArcSwap;
use parking_lot::Mutex;

use crate::actors::members::Members;
use crate::actors::mirror::shared::MirrorShared;
use crate::actors::problems::Severity;
use crate::actors::shadow::ShadowRing;

/// Interval at which a node checks its own progress, and the leader checks the acknowledgements.
pub(super) const PERIOD: Duration = Duration::from_millis(500);

/// A ring of the node, with its gates.
pub(crate) struct JudgedRing {
    pub(crate) snapshot: Arc<ArcSwap<Snapshot>>,
    pub(crate) shadow: Option<Arc<ShadowRing>>,
    pub(crate) gates: Mutex<RingGates>,
}

/// Returns the closed gates, excluding those that the multi store evaluates.
pub(super) fn closed(
    own: &str,
    rings: &[JudgedRing],
    members: &Members,
    mirror: &MirrorShared,
    goes_first: bool,
) -> Vec<(&'static str, Objection)> {
    let now = mirror.env.now();
    let gossip = mirror.propagation.get().and_then(|propagation| propagation.arrival(now)?.worst);
    let window = PERIOD + gossip.unwrap_or_default() + Duration::from_millis(mirror.status.load().mirror_lag_ms);
    let mut closed = Vec::new();
    for JudgedRing { snapshot, shadow, gates } in rings {
        let (ring, mismatches) = (snapshot.load(), shadow.as_ref().map_or(0, |shadow| shadow.mismatched()));
        let sight = RingSight { own, ring: &ring, members: &members.list, mismatches, window, goes_first };
        closed.extend(gates.lock().look(&sight, now));
    }
    let problem = mirror.events.current_problems().into_iter().find(|problem| problem.severity == Severity::NotReady);
    closed.extend(problem.map(|problem| (READY, Objection::NotReady { problem: problem.to_string() })));
    closed
}
