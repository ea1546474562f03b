//! Reports instances that are healthy in the ring, but accept no connections. A quorum hides their failed asks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use annulus_core::ring::Operation;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;
use crate::actors::messages::Fault;
use crate::actors::ring::watcher::shared::RingShared;

/// A series of failures, and its report, end after this time without another attempt.
const MAX_GAP: Duration = Duration::from_secs(60);

pub(super) struct Reachability {
    ring: Arc<RingShared>,
    actor: String,
    failing: Mutex<BTreeMap<Arc<str>, Failures>>,
}

/// A series of failed attempts to connect to a healthy instance.
struct Failures {
    first: Instant,
    last: Instant,
}

impl Reachability {
    pub(super) fn new(ring: Arc<RingShared>, actor: &str) -> Self {
        Self { ring, actor: actor.to_owned(), failing: Mutex::default() }
    }

    pub(super) fn record_success(&self, id: &str) {
        self.retain(|failing| failing != id);
    }

    pub(super) fn record_failure(&self, id: &Arc<str>, fault: &Fault) {
        let ring = self.ring.snapshot.load_full();
        if !ring.is_healthy(id, Operation::Reporting) {
            return self.retain(|failing| failing != &**id);
        }
        let now = Instant::now();
        let mut failing = self.failing.lock();
        let failures = failing.entry(id.clone()).or_insert(Failures { first: now, last: now });
        if now - failures.last > MAX_GAP {
            failures.first = now;
        }
        failures.last = now;

        // An instance that has crashed becomes unhealthy well before this.
        if now - failures.first > ring.options().heartbeat_timeout.saturating_mul(2).max(MAX_GAP) {
            let text = format!(
                "ring {}: this node cannot reach actor {} on a healthy instance: {}",
                self.ring.name, self.actor, fault.text
            );
            let code = ProblemCode::InstanceActorFailed;
            self.ring.events.raise_for(MAX_GAP, code, &self.subject(id), Severity::Warning, text);
        }
    }

    /// Ends the series and the reports of the instances that `keep` rejects.
    pub(super) fn retain(&self, keep: impl Fn(&str) -> bool) {
        self.failing.lock().retain(|id, _| {
            let is_kept = keep(id);
            if !is_kept {
                self.ring.events.clear(ProblemCode::InstanceActorFailed, &self.subject(id));
            }
            is_kept
        });
    }

    fn subject(&self, id: &str) -> String {
        format!("{}/{}/{id}", self.ring.name, self.actor)
    }
}
