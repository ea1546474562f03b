//! Lets a node that only reads a ring detect that the store refuses writes.
//!
//! Such a node has no heartbeat that could be rejected. When the ring's heartbeats stop, it queries the store instead,
//! and the health clock treats the response as the result of a heartbeat.

use std::sync::Arc;
use std::time::Duration;

use super::shared::{RingShared, RingSource};
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;

/// Checks per heartbeat timeout. The store is queried only while heartbeats are overdue.
const CHECKS_PER_TIMEOUT: u32 = 12;

/// Minimum interval between checks.
const MIN_INTERVAL: Duration = Duration::from_millis(100);

/// Keeps the ring's health clock and `primary_refuses_writes` up to date.
pub(crate) async fn run_checks(ring: Arc<RingShared>) {
    let RingSource::Store(store) = &ring.source else { return };
    let interval = (ring.snapshot.load().options().heartbeat_timeout / CHECKS_PER_TIMEOUT).max(MIN_INTERVAL);
    let is_overdue = || ring.health_clock().heartbeats_overdue();
    let mut refusal = None;
    loop {
        tokio::time::sleep(interval).await;
        if is_overdue() {
            // A failed query leaves the last result in effect.
            refusal = store.refuses_writes().await.unwrap_or(refusal);
            ring.health_clock().own_heartbeat(refusal.is_none(), ring.env.now());
        } else {
            refusal = None;
        }
        let Some(reason) = &refusal else {
            ring.events.clear(ProblemCode::PrimaryRefusesWrites, &ring.name);
            continue;
        };
        let text = format!(
            "the store serves reads but refuses writes: {reason}. No heartbeats arrive, so each instance keeps its \
             last health status, failures go undetected, and new instances cannot join. Make the store writable or, \
             if mirroring is on, flip to the other store"
        );
        ring.events.raise(ProblemCode::PrimaryRefusesWrites, &ring.name, Severity::Warning, text);
    }
}
