//! Reports healthy instances that own no keys, and rings with too few zones.

use std::sync::Arc;
use std::time::Instant;

use annulus_core::ring::{Operation, Snapshot};

use crate::actors::diagnostics::events::EventHub;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;

/// Maximum instances listed in the problem text.
const MAX_LISTED_INSTANCES: usize = 8;

/// State kept between snapshots.
#[derive(Debug, Default)]
pub(super) struct RingReports {
    /// The digest of the ring for which `idle` was computed. It excludes heartbeats.
    digest: Option<u128>,
    /// Instances that own no keys.
    idle: Vec<Arc<str>>,
    /// Since when the ring has had too few zones.
    few_zones: Option<Instant>,
}

impl RingReports {
    /// Checks a new snapshot.
    pub(super) fn check(&mut self, ring: &str, snapshot: &Snapshot, events: &EventHub) {
        if self.digest != Some(snapshot.digest()) {
            self.digest = Some(snapshot.digest());
            let owned = snapshot.ownership().into_iter();
            self.idle = owned.filter(|(_, share)| *share <= 0.0).map(|(id, _)| id).collect();
        }
        self.check_idle(ring, snapshot, events);
        self.check_zones(ring, snapshot, events);
    }

    fn check_idle(&self, ring: &str, snapshot: &Snapshot, events: &EventHub) {
        let serves = |id: &&Arc<str>| snapshot.is_healthy(id, Operation::Write);
        let mut idle = self.idle.iter().filter(serves);
        let names: Vec<&str> = idle.by_ref().take(MAX_LISTED_INSTANCES).map(|id| &**id).collect();
        if names.is_empty() {
            return events.clear(ProblemCode::OwnsNothing, ring);
        }
        let more = match idle.count() {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        let text = format!(
            "these live instances own no keys: {}{more}. They have no tokens, or other instances hold all of their \
             tokens. If they were started from copies of one tokens file, give each its own file and restart them",
            names.join(", ")
        );
        events.raise(ProblemCode::OwnsNothing, ring, Severity::Warning, text);
    }

    fn check_zones(&mut self, ring: &str, snapshot: &Snapshot, events: &EventHub) {
        let options = snapshot.options();
        let (zones, replicas) = (snapshot.zones(), options.replication_factor.max(1));
        let quorum = replicas / 2 + 1;
        // Instances without a zone each count as a separate zone.
        let all_have = snapshot.instances().iter().all(|instance| !instance.zone.is_empty());
        let few = options.zone_awareness && all_have && zones > 0 && zones < replicas && zones <= quorum;
        if !few {
            self.few_zones = None;
            return events.clear(ProblemCode::TooFewZones, ring);
        }
        // Allow one heartbeat timeout for a ring to come up zone by zone.
        let now = events.env().instant();
        if now.saturating_duration_since(*self.few_zones.get_or_insert(now)) < options.heartbeat_timeout {
            return;
        }
        let means = if zones < quorum {
            "every lookup fails"
        } else {
            "a single instance failure makes lookups of its keys fail"
        };
        let text = format!(
            "the ring has only {zones} zones for {replicas} replicas. Each replica needs its own zone and {quorum} \
             must be healthy, so {means}. Add instances in more zones, or lower replication_factor"
        );
        events.raise(ProblemCode::TooFewZones, ring, Severity::Warning, text);
    }
}
