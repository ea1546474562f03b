//! Detects a store that serves reads but no longer accepts heartbeats.
//!
//! This happens if a policy becomes read-only, the disk is full or the store has no leader. Watches appear healthy, but
//! no heartbeats arrive. A rejected local heartbeat alone is not proof, because the local credentials may be at fault.
//! While other heartbeats arrive, the health clock keeps running so that dead instances are detected. It stops, at the
//! last write seen, only if local heartbeats fail *and* no others have arrived for a while.

use std::time::Duration;

use crate::clock::Now;

/// Tracks writes to one ring.
#[derive(Clone, Debug)]
pub(crate) struct WriteStallDetector {
    /// How long the ring must go without any heartbeat before writes count as stalled.
    timeout: Duration,
    /// Whether the last local heartbeat failed.
    refused: bool,
    /// When a write from any instance was last seen.
    moved: Option<Now>,
}

impl WriteStallDetector {
    pub(crate) const fn new(timeout: Duration) -> Self {
        Self { timeout, refused: false, moved: None }
    }

    pub(crate) const fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
    }

    /// Records whether a local heartbeat was accepted.
    pub(crate) fn record_local_write(&mut self, taken: bool, now: Now) {
        self.refused = !taken;
        if taken || self.moved.is_none() {
            self.moved = Some(now);
        }
    }

    /// Restarts the timeout, because a heartbeat arrived or the store became reachable again.
    pub(crate) const fn record_progress(&mut self, now: Now) {
        self.moved = Some(now);
    }

    /// Returns whether two thirds of the timeout have passed without a write.
    pub(crate) fn is_overdue(&self, now: Now) -> bool {
        self.moved.is_some_and(|moved| now.mono.saturating_duration_since(moved.mono) > self.timeout / 3 * 2)
    }

    /// Returns the time of the last write, if writes have stopped.
    pub(crate) fn stalled_since(&self, now: Now) -> Option<Now> {
        let moved = self.moved.filter(|_| self.refused)?;
        (now.mono.saturating_duration_since(moved.mono) > self.timeout).then_some(moved)
    }
}
