//! Removal of expired tombstones and deleted keys.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use super::state::Stored;
use super::{GossipConfig, GossipStore, merge};
use crate::clock::Now;
use crate::kv::codec::Codec as _;

impl GossipConfig {
    /// Returns a sweep interval short enough to remove tombstones soon after they expire, or `None` if none expire.
    pub(super) fn sweep_interval(&self) -> Option<Duration> {
        let shortest =
            [self.left_timeout, self.obsolete_timeout].into_iter().filter(|timeout| !timeout.is_zero()).min()?;
        Some((shortest / 4).clamp(Duration::from_secs(1), Duration::from_secs(60)))
    }
}

/// Maximum keys, and approximate maximum bytes of values, per sweep step.
const STEP_LIMITS: (usize, usize) = (512, 4 << 20);

impl GossipStore {
    /// Runs one step of the sweep if it is due. Each call continues with the next batch of keys.
    pub(super) fn sweep(&mut self, now: Now) {
        let mut candidates: Vec<(Arc<str>, Stored)> = Vec::new();
        let (mut again, mut more) = (false, false);
        {
            let mut state = self.contents.lock();
            if state.next_sweep.is_none_or(|at| at > now.mono) {
                return;
            }
            state.next_sweep = None;
            let from = state.sweep_after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            let behind = state.entries.range::<str, _>((from, Bound::Unbounded));
            let mut room = STEP_LIMITS.1;
            for (key, stored) in behind.filter(|(_, stored)| stored.liveness.deleted || !stored.settled) {
                if candidates.len() >= STEP_LIMITS.0 || (room < stored.size_bound && !candidates.is_empty()) {
                    more = true;
                    break;
                }
                room = room.saturating_sub(stored.size_bound);
                candidates.push((key.clone(), stored.clone()));
            }
        }
        let last = candidates.last().map(|(key, _)| key.clone());
        for (key, stored) in candidates {
            if self.can_purge(now, &stored) {
                self.stats.keys_purged += 1;
                self.stats.deleted_keys = self.stats.deleted_keys.saturating_sub(1);
                let mut state = self.contents.lock();
                if !stored.liveness.expired(now, self.config.obsolete_timeout) {
                    state.purged_ahead = state.purged_ahead.max(stored.liveness.millis);
                }
                let _purged = state.purge(&key);
                state.stats = self.stats;
                drop(state);
                self.digests.forget(&key);
                continue;
            }
            let to_purge = stored.liveness.deleted && !self.config.obsolete_timeout.is_zero();
            again |= self.forget_tombstones(now, &key, &stored) || to_purge;
        }
        let mut state = self.contents.lock();
        state.sweep_again |= again;
        state.sweep_after = last.filter(|_| more);
        if more {
            state.next_sweep = Some(now.mono);
        } else if std::mem::take(&mut state.sweep_again) {
            state.next_sweep = self.config.sweep_interval().map(|interval| now.mono + interval);
        }
    }

    /// Returns `true` if a deleted key can be purged. Both the delete's timestamp and its arrival at this node must be
    /// older than `obsolete_timeout`, because either node's clock may be wrong. If the timestamp is far in the future,
    /// only the arrival counts.
    fn can_purge(&self, now: Now, stored: &Stored) -> bool {
        let timeout = self.config.obsolete_timeout;
        let heard = stored.deleted_since.map(|since| now.mono.saturating_duration_since(since));
        !timeout.is_zero()
            && heard.is_some_and(|heard| heard > timeout)
            && (stored.liveness.expired(now, timeout)
                || stored.liveness.ahead(now, self.config.max_clock_skew).is_some())
    }

    /// Returns a key's state for merging a peer's update, without the tombstones that have expired since the last
    /// sweep. The peer may have dropped one already, and created the entry again with a version that would lose against
    /// it.
    pub(super) fn lookup_swept(&mut self, now: Now, key: &str) -> Option<Stored> {
        let stored = self.lookup(key)?;
        if stored.tombstones == 0 || stored.codec.goes_first() || stored.swept_at == now.unix_secs() {
            return Some(stored);
        }
        self.forget_tombstones(now, &key.into(), &stored);
        self.lookup(key)
    }

    /// Removes the expired tombstones of one value. Returns `true` if other tombstones remain.
    fn forget_tombstones(&mut self, now: Now, key: &Arc<str>, stored: &Stored) -> bool {
        let Some(before) = merge::expiry(now, self.config.left_timeout) else { return false };
        if stored.settled {
            return false;
        }
        let (value, removed) = stored.value.without_tombstones(Some(before));
        let forgotten =
            if removed > 0 { stored.value.forgotten(stored.forgotten.as_ref(), Some(before)) } else { None };
        let left = value.without_tombstones(None).1 as u64;
        let settled = left == 0;
        self.stats.tombstones_removed += removed as u64;
        let mut state = self.contents.lock();
        if let Some(kept) = state.entries.get_mut(key) {
            kept.settled = settled;
            kept.swept_at = now.unix_secs();
            kept.tombstones = left;
            if removed > 0 {
                kept.value = value;
                kept.forgotten = forgotten;
                kept.encoded = None;
            }
        }
        state.tombstones.record_sweep(key, stored.tombstones, left, removed as u64);
        !settled
    }
}
