//! The time for which gates stay closed in a healthy fleet, because they need evidence that takes time.

use std::time::Duration;

use annulus::http::types::{GuideOrder, GuideStatus};
use annulus::migration::Stage;
use annulus_core::migration::gate_table::{HEARTBEATS, PROPAGATION, STEADY};

/// Two intervals between beacons, because the node that writes the first beacon must wait for the second.
const BEACON_WAIT: Duration = Duration::from_secs(10);

/// Each wait is zero if its gate is open or overridden.
#[derive(Debug, Default)]
pub(super) struct UsualWaits {
    /// From the order until every node has received a beacon.
    pub(super) beacon: Duration,
    /// From the start of mirroring until every instance has written a heartbeat to the new store.
    pub(super) heartbeat: Duration,
    /// From now until the rings have been unchanged for `migration.steady_for`.
    pub(super) steady: Duration,
}

/// The settings that determine the waits.
pub(super) struct Timing {
    /// The longest of all rings.
    pub(super) heartbeat_period: Duration,
    pub(super) steady_for: Duration,
}

impl UsualWaits {
    /// Returns the waits of an order for a fleet that is at `stage`.
    pub(super) fn of(guide: &GuideStatus, stage: Stage, order: &GuideOrder, timing: &Timing) -> Self {
        // Nodes report only the gates of their next step.
        let is_closed = |gate: &str| guide.fleet.nodes.values().flatten().any(|ack| ack.closed.contains_key(gate));
        let wait = |gate: &str, applies: bool, duration: Duration| {
            if applies && !order.back && !order.overrides.contains_key(gate) { duration } else { Duration::ZERO }
        };
        // Another node may have started later than this one.
        let steady_in = Some(guide.steady_in_ms).filter(|left| *left > 0 || !is_closed(STEADY));
        let is_before_shadow = stage < Stage::Shadow;
        Self {
            beacon: wait(PROPAGATION, guide.fleet.nodes.len() > 1, BEACON_WAIT),
            heartbeat: wait(HEARTBEATS, is_before_shadow || is_closed(HEARTBEATS), timing.heartbeat_period),
            steady: wait(
                STEADY,
                is_before_shadow || is_closed(STEADY),
                steady_in.map_or(timing.steady_for, Duration::from_millis),
            ),
        }
    }
}
