//! Reports a ring with too few healthy instances for any lookup, for example because it was never filled or its key
//! differs from that of the other nodes.

use std::time::Instant;

use annulus_core::ring::{Operation, Snapshot};

use crate::actors::diagnostics::events::EventHub;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;

/// State kept between snapshots.
#[derive(Debug, Default)]
pub(super) struct QuorumCheck {
    /// Since when the ring has had too few healthy instances.
    since: Option<Instant>,
}

impl QuorumCheck {
    /// Checks a new snapshot. Nothing is reported while the store is unreachable (`lost`), because that has its own
    /// problem and must be fixed first.
    pub(super) fn check(&mut self, (ring, key): (&str, &str), snapshot: &Snapshot, lost: bool, events: &EventHub) {
        let now = events.env().instant();
        let Some(text) = too_few(key, snapshot).filter(|_| !lost) else {
            self.since = None;
            return events.clear(ProblemCode::TooFewInstances, ring);
        };
        // Allow one heartbeat timeout for a new ring or a restarted fleet to come up.
        if now.saturating_duration_since(*self.since.get_or_insert(now)) > snapshot.options().heartbeat_timeout {
            events.raise(ProblemCode::TooFewInstances, ring, Severity::Warning, text);
        }
    }
}

/// Returns the problem text if the ring has too few healthy instances for any write quorum.
fn too_few(key: &str, snapshot: &Snapshot) -> Option<String> {
    let healthy = snapshot.healthy_count(Operation::Write);
    let replicas = snapshot.options().replication_factor.max(1);
    let needed = replicas / 2 + 1;
    (healthy < needed).then(|| {
        format!(
            "{healthy} of {} instances are healthy, and a lookup needs {needed} (replication_factor {replicas}), so \
             every lookup fails. Start more instances, or lower replication_factor. If the instances are running, \
             check that they use the ring key {key:?} (kv.prefix and rings[].key)",
            snapshot.instances().len()
        )
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::time::Duration;

    use super::*;
    use crate::env::Env;
    use annulus_core::ring::{Desc, Instance, RingOptions};

    fn snapshot(count: usize, fresh: usize, heartbeat_timeout: Duration) -> Snapshot {
        let instance = |number: usize| {
            let timestamp = if number < fresh { 1_000 } else { 1 };
            (
                format!("i{number}").into(),
                Instance { timestamp, tokens: vec![1 + number as u32].into(), ..Instance::default() },
            )
        };
        let desc = Desc { instances: (0..count).map(instance).collect(), ..Desc::default() };
        Snapshot::build(&desc, &RingOptions { heartbeat_timeout, ..RingOptions::default() }, Duration::from_secs(1_000))
    }

    #[test]
    fn ring_without_a_quorum_reports_healthy_and_required_counts() {
        let patience = Duration::from_secs(60);
        for (count, fresh) in [(0, 0), (1, 1), (3, 1)] {
            let text = too_few("colectors/ring", &snapshot(count, fresh, patience)).unwrap();
            let expected = format!("{fresh} of {count} instances are healthy, and a lookup needs 2");
            assert!(text.starts_with(&expected) && text.contains(r#""colectors/ring""#), "{text}");
        }
        for (count, fresh) in [(2, 2), (3, 2), (3, 3)] {
            assert_eq!(too_few("ring", &snapshot(count, fresh, patience)), None);
        }
    }

    #[test]
    fn lasting_quorum_loss_is_reported_unless_the_store_is_unreachable() {
        let (events, mut few) = (EventHub::new(Env::default()), QuorumCheck::default());
        let is_told = || !events.problems().list(Instant::now()).is_empty();
        let (patient, at_once) = (snapshot(1, 1, Duration::from_secs(60)), snapshot(1, 1, Duration::ZERO));
        few.check(("r", "ring"), &patient, false, &events);
        assert!(!is_told());
        std::thread::sleep(Duration::from_millis(2));
        few.check(("r", "ring"), &at_once, false, &events);
        assert!(is_told());
        few.check(("r", "ring"), &at_once, true, &events);
        assert!(!is_told(), "a store outage takes precedence");
    }
}
