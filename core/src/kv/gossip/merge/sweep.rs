//! Removal of expired tombstones and deleted keys.

use std::ops::Bound;
use std::time::Duration;

use super::combine;
use super::removals::Retention;
use crate::clock::Now;
use crate::kv::codec::Codec as _;
use crate::kv::gossip::state::Origin;
use crate::kv::gossip::state::slot::Slot;
use crate::kv::gossip::state::stored::Stored;
use crate::kv::gossip::{GossipConfig, GossipStore};

impl GossipConfig {
    /// Returns a sweep interval short enough to remove tombstones soon after they expire, or `None` if none expire.
    pub(crate) fn sweep_interval(&self) -> Option<Duration> {
        let shortest =
            [self.left_timeout, self.obsolete_timeout].into_iter().filter(|timeout| !timeout.is_zero()).min()?;
        Some((shortest / 4).clamp(Duration::from_secs(1), Duration::from_secs(60)))
    }
}

/// Maximum keys per sweep step.
const STEP_KEYS: usize = 512;

/// Approximate maximum bytes of values per sweep step.
const STEP_BYTES: usize = 4 << 20;

/// Number of a ring's latest removals that are kept beyond the removal window.
const KEPT_REMOVALS: usize = 256;

impl Stored {
    /// Drops a ring's removals from before the removal window, so that instances that come and go do not accumulate.
    fn expire_removed_instances(&mut self, config: &GossipConfig, now: Now) {
        let has_window = self.codec.goes_first() && !config.removal_window.is_zero();
        let Some(removed) = self.forgotten.as_mut().filter(|_| has_window) else { return };
        let excess = removed.content().len().saturating_sub(KEPT_REMOVALS);
        if excess == 0 {
            return;
        }
        // A value does not list the times of its tombstones, so bisect for the earliest cut that drops the excess.
        let drops_excess = |cut: i64| removed.without_tombstones(Some(cut)).1 >= excess;
        let mut cut = config.window_start(now);
        if drops_excess(cut) {
            let steps = (0..u32::BITS).rev().map(|bit| 1_i64 << bit);
            cut = steps.fold(cut, |cut, step| if drops_excess(cut - step) { cut - step } else { cut });
        }
        *removed = removed.without_tombstones(Some(cut)).0;
    }
}

impl Retention<'_> {
    /// Returns `true` if a deleted key can be purged. Both the delete's timestamp and its arrival at this node must be
    /// older than `obsolete_timeout`, because either node's clock may be wrong. If the timestamp is far in the future,
    /// only the arrival counts.
    fn can_purge(&self, now: Now, stored: &Stored) -> bool {
        let timeout = self.config.obsolete_timeout;
        let heard = stored.deleted_since.map(|since| now.mono.saturating_duration_since(since));
        !timeout.is_zero()
            && heard.is_some_and(|heard| heard > timeout)
            && (stored.liveness.expired(now, timeout) || stored.liveness.secs() > self.latest_time(now.unix_secs()))
    }

    fn end_sweep(&self, now: Now) {
        let expiry = self.next_expiry(now);
        let mut state = self.contents.lock();
        state.sweep_after = None;
        state.next_sweep = expiry;
        if !state.unsettled.is_empty() || state.keyless.oldest().is_some() {
            state.sweep_by(self.config.sweep_interval().map(|interval| now.mono + interval));
        }
    }
}

impl GossipStore {
    /// Runs one step of the sweep if it is due. Each call continues with the next batch of keys.
    pub(crate) fn sweep(&mut self, now: Now) {
        if self.contents.lock().next_sweep.is_none_or(|at| at > now.mono) {
            return;
        }
        let mut visited = 0_usize;
        for _ in 0..STEP_KEYS {
            let Some(bytes) = self.sweep_next(now).or_else(|| self.expire_oldest(now)) else {
                return self.retention().end_sweep(now);
            };
            visited = visited.saturating_add(bytes);
            if visited >= STEP_BYTES {
                break;
            }
        }
        self.contents.lock().next_sweep = Some(now.mono);
    }

    /// Sweeps the next unsettled key, and returns its size.
    fn sweep_next(&mut self, now: Now) -> Option<usize> {
        let mut state = self.contents.lock();
        let from = state.sweep_after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let key = state.unsettled.range::<str, _>((from, Bound::Unbounded)).next()?.clone();
        let size = state.entries.get(&key).map_or(0, Slot::whole_size);
        state.sweep_after = Some(key.clone());
        drop(state);

        self.sweep_key(now, &key);
        Some(size)
    }

    pub(crate) fn sweep_key(&mut self, now: Now, key: &str) {
        let Some(mut stored) = self.contents.lookup(key) else { return };
        if stored.liveness.deleted && (!stored.is_recent_delete() || self.retention().can_purge(now, &stored)) {
            if self.retention().keeps_delete(now.unix_secs(), &stored.codec, stored.liveness) {
                self.keep_delete(now, key, stored.codec, stored.liveness, Origin::PEER);
                return;
            }
            if !stored.liveness.expired(now, self.config.obsolete_timeout) {
                let mut state = self.contents.lock();
                state.purged_ahead = state.purged_ahead.max(stored.liveness.millis);
            }
            return self.purge(key);
        }

        self.age_tombstones(now, key, &mut stored);
        stored.expire_removed_instances(&self.config, now);
        self.retention().fit_tombstones(now, key, &mut stored, 0);
        let awaits_purge = stored.liveness.deleted && !self.config.obsolete_timeout.is_zero();
        stored.settled = stored.tombstones == 0 && !awaits_purge;
        self.put_back(key, stored);
    }

    /// Forgets a deleted key.
    pub(crate) fn purge(&mut self, key: &str) {
        self.stats.keys_purged += 1;
        self.stats.deleted_keys = self.stats.deleted_keys.saturating_sub(1);
        let mut state = self.contents.lock();
        let purged = state.purge(key);
        state.stats = self.stats;
        drop(state);
        self.digests.forget(key);
        self.repair().update_digest(&key.into(), None);
        if let Some(purged) = purged {
            self.retention().remember_cutoff(key, &purged);
        }
    }

    /// Stores a key whose live entries have not changed, and packs it if it has settled.
    pub(crate) fn put_back(&mut self, key: &str, stored: Stored) {
        let horizon = stored.retained.horizon;
        let name = self.contents.lock().entries.name(key);
        let slot = Slot::smallest(name.clone(), stored);
        let replaced = self.contents.lock().put(&slot);
        if slot.open().is_none() {
            self.digests.entry_sums.remove(key);
        }

        // The digest of a deleted key depends on the horizon that all deleted keys share.
        if replaced.is_some_and(|replaced| replaced.horizon() != horizon || replaced.liveness().deleted) {
            self.digests.mark_changed(&name);
        }
    }

    /// Packs a new key without waiting for the sweep, so that a start or a catch-up never holds all values decoded.
    pub(crate) fn pack_early(&mut self, key: &str) {
        let is_unsettled = self.contents.lock().unsettled.contains(key);
        if is_unsettled && let Some(stored) = self.contents.lookup(key).filter(Stored::is_packable) {
            self.put_back(key, Stored { settled: true, ..stored });
        }
    }

    /// Returns a key's state for merging a peer's update, without the tombstones that have expired since the last
    /// sweep. The peer may have dropped one already, and created the entry again with a version that would lose against
    /// it.
    pub(crate) fn lookup_swept(&mut self, now: Now, key: &str) -> Option<Stored> {
        let mut stored = self.contents.lookup(key)?;
        if stored.liveness.deleted && !stored.is_recent_delete() && !self.retention().keeps_removals(&stored.codec) {
            self.purge(key);
            return None;
        }
        let may_expire = stored.tombstones > 0 && !stored.codec.goes_first() && stored.swept_at != now.unix_secs();
        if may_expire || !(stored.retained.is_empty() || self.retention().keeps_removals(&stored.codec)) {
            self.age_tombstones(now, key, &mut stored);
            self.put_back(key, stored.clone());
        }
        Some(stored)
    }

    /// Takes the tombstones older than `left_timeout` out of the value. They are kept apart while the removal window is
    /// in force.
    pub(crate) fn age_tombstones(&mut self, now: Now, key: &str, stored: &mut Stored) {
        let Some(before) = combine::expiry(now, self.config.left_timeout) else { return };
        let (value, removed) = stored.value.without_tombstones(Some(before));
        let left = value.without_tombstones(None).1 as u64;
        if removed > 0 {
            if self.retention().has_horizon(&stored.codec) && !stored.liveness.deleted {
                stored.retain_tombstones(now);
            }
            stored.forgotten = stored.value.forgotten(stored.forgotten.as_ref(), Some(before));
            // Heartbeats keep a ring's local changes recent for as long as the node runs.
            if let Some(own) = stored.own.as_mut().filter(|_| stored.codec.goes_first()) {
                own.change = own.change.without_tombstones(Some(before)).0;
            }
            stored.value = value;
            stored.encoded = None;
        }
        self.retention().drop_unless_kept(now, stored);

        self.stats.tombstones_removed += removed as u64;
        self.contents.lock().tombstones.record_sweep(&key.into(), stored.tombstones, left, removed as u64);
        stored.swept_at = now.unix_secs();
        stored.tombstones = left;
    }
}
