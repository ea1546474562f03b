//! Decides when a failed hand-over is repeated, and whether it is a problem.
//!
//! A LEAVING instance refuses data, so calls fail in a healthy fleet too. The sender cannot avoid that: its ring may
//! not show the leave yet, and a LEAVING replica that is only restarting still needs its copies.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use annulus_core::backoff::Backoff;
use annulus_core::ring::{InstanceState, Operation, Snapshot};
use tokio::time::{Instant, timeout};

use super::own_state::LEAVING_VISIBLE_TIMEOUT;
use crate::actors::heartbeat::reports;
use crate::actors::heartbeat::shared::HeartbeatShared;

/// The delays after failed calls. A change of the ring ends a delay early.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));

/// A call that has failed.
pub(super) struct Failure {
    pub(super) error: String,
    pub(super) receivers: BTreeSet<Arc<str>>,
}

impl Failure {
    /// Returns `true` if a receiver may have refused the data because of its leave. Calls have failed for `lasted`.
    fn may_be_refusal(&self, shared: &HeartbeatShared, lasted: Duration) -> bool {
        let ring = shared.view.snapshot.load();
        let is_leaving = |id: &str| match ring.instance(id) {
            Some(receiver) => receiver.state == InstanceState::Leaving && ring.is_healthy(id, Operation::Reporting),
            None => true,
        };
        let mut others = self.receivers.iter().filter(|id| ***id != *shared.config.id);
        others.any(|id| lasted < LEAVING_VISIBLE_TIMEOUT || is_leaving(id))
    }
}

/// A series of failed calls.
pub(super) struct Retries {
    backoff: Backoff,
    first_failure: Option<Instant>,
}

impl Retries {
    pub(super) const NEW: Self = Self { backoff: BACKOFF, first_failure: None };

    /// Reports a failure unless a receiver's leave may be its cause, and waits until the next call is due. `seen` is
    /// the ring of the failed call.
    pub(super) async fn wait_after(&mut self, shared: &HeartbeatShared, seen: &Snapshot, failure: Failure) {
        let lasted = self.first_failure.get_or_insert_with(Instant::now).elapsed();
        if !failure.may_be_refusal(shared, lasted) {
            reports::hand_over_failed(shared, &failure.error);
        }
        _ = timeout(self.backoff.next_delay(), wait_for_change(shared, seen)).await;
    }
}

/// Waits until the local ring differs from `seen` in more than heartbeats.
pub(super) async fn wait_for_change(shared: &HeartbeatShared, seen: &Snapshot) {
    _ = shared.view.published.subscribe().wait_for(|_| shared.view.snapshot.load().digest() != seen.digest()).await;
}
