//! Detects a primary that serves reads but rejects this node's ring writes.
//!
//! With mirroring on, heartbeats still reach the secondary, so the outbox is empty and the migration looks healthy. The
//! primary's error is therefore tracked as a gate of its own. That gate does not block a flip, which is the remedy for
//! such a store, but a rollback to the store would not work.

use super::Shared;
use super::durable::RefusedWrite;
use crate::clock::Now;
use crate::kv::StoreError;
use crate::migration::model::config::side::Side;
use crate::migration::model::objection::Objection;
use crate::migration::model::status::millis;
use crate::ring::Desc;

impl Shared {
    /// Records the outcome of a write to the primary. Only rings count: they are written regularly, and one success
    /// proves that the store accepts writes.
    pub(crate) fn record_write(&mut self, key: &str, side: Side, error: Option<&StoreError>, now: Now) {
        let known = self.durable.known.get(key).is_some_and(|value| value.is::<Desc>());
        if !known && !self.config.rings.contains_key(key) {
            return;
        }
        match error {
            None => self.durable.refused = None,
            Some(error) if should_mirror_after(error) => {
                let before = self.durable.refused.as_ref().filter(|refused| refused.side == side);
                let since = before.map_or(now.mono, |refused| refused.since);
                let answer = error.to_string();
                self.durable.refused = Some(RefusedWrite { side, since, at: now.mono, answer });
            }
            // A conflict or an aborted callback is not a fault of the store.
            Some(_) => {}
        }
    }

    /// Returns the current primary's write failure, if any. Rings are written every heartbeat period, so a failure
    /// older than the heartbeat timeout is ignored.
    pub(crate) fn refused(&self, now: Now) -> Option<&RefusedWrite> {
        self.durable.refused.as_ref().filter(|refused| {
            refused.side == self.durable.primary
                && now.mono.saturating_duration_since(refused.at) <= self.config.heartbeat_timeout
        })
    }

    /// Evaluates the `primary` gate.
    pub(crate) fn primary_gate(&self, now: Now) -> Result<String, Objection> {
        let store = self.config.name(self.durable.primary);
        match self.refused(now) {
            None => Ok(format!("{store} accepts writes", store = self.primary_name())),
            Some(refused) => {
                let since_ms = millis(now.mono.saturating_duration_since(refused.since));
                Err(Objection::WritesRefused { store, since_ms, error: refused.answer.clone() })
            }
        }
    }
}

/// Returns whether a failed write may have been applied, or should be mirrored despite the primary's failure. Returns
/// `false` for a conflict, an aborted callback or an invalid value, where the primary itself is healthy.
pub(crate) const fn should_mirror_after(error: &StoreError) -> bool {
    !matches!(
        error,
        StoreError::Conflict { .. }
            | StoreError::Aborted(_)
            | StoreError::Type { .. }
            | StoreError::Unreadable { .. }
            | StoreError::NoCodec { .. }
            | StoreError::Panicked { .. }
    )
}
