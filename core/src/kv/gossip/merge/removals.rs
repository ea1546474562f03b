//! Keeps removals of the application's keys and entries for the removal window.
//!
//! A removal is *recent* for `left_timeout` or `obsolete_timeout`, and follows the rules that all members share. After
//! that it is *old*. The store keeps old removals apart, where readers, other stores and other programs never see
//! them. `gossip/tests/model.rs` checks these rules, and shows that each one is needed:
//!
//! 1. Old removals are kept only while every live Annulus member [announces the window](fleet).
//! 2. Each key carries its *horizon*, the time before which its [tombstones](entries) may have been dropped. Both sides
//!    of a merge drop theirs up to the later horizon first. Otherwise a tombstone would erase an entry that a node
//!    without the tombstone created again. An earlier generation of a `MergeMap` entry records its removal too, so the
//!    new entry is merged into it.
//! 3. A horizon follows the tombstones that were dropped, not the clock. So the horizon of a member that was away does
//!    not cover the removals that it missed.
//! 4. While the window is not in force, a horizon is at least the node's start. Members without a window and
//!    central stores report no horizon.
//! 5. A local write is ordered after the old tombstones of its entries. If that is impossible, they give way.
//! 6. Digests cover tombstones and deleted keys, so that repair delivers them.
//! 7. [Deleted keys](keys) share one horizon. A node announces it when a peer offers an older delete, which would
//!    otherwise be repaired forever.
//!
//! Old tombstones travel in a field that other programs skip.

pub(super) mod entries;
mod fleet;
mod keys;

use std::time::{Duration, Instant};

use super::combine;
use crate::clock::Now;
use crate::kv::codec::KeyCodec;
use crate::kv::gossip::{Contents, GossipConfig, GossipStore};

/// Old removals expire in this many batches per window. All nodes drop a batch at the same time, so their digests stay
/// equal.
const BATCHES: i64 = 28;

/// Old tombstones may take `max_bytes` divided by this, in addition to the values.
const BUDGET_DIVISOR: usize = 16;

/// A window that is short by less than this many seconds is not reported, because clocks differ.
const TOLERANCE_SECS: i64 = 60;

impl GossipConfig {
    fn window_secs(&self) -> i64 {
        u32::try_from(self.removal_window.as_secs()).unwrap_or(u32::MAX).into()
    }

    /// Returns the bytes that old tombstones may take. Keyless tombstones may take as many again.
    pub(super) const fn tombstone_budget(&self) -> usize {
        self.max_bytes / BUDGET_DIVISOR
    }

    pub(crate) fn batch_secs(&self) -> i64 {
        (self.window_secs() / BATCHES).max(1)
    }

    /// Returns the Unix time in seconds before which removals have left the window.
    pub(crate) fn window_start(&self, now: Now) -> i64 {
        let start = now.unix_secs() - self.window_secs();
        start - start.rem_euclid(self.batch_secs())
    }

    /// Returns the Unix time in seconds before which tombstones are old.
    pub(super) fn old_before(&self, now: Now) -> i64 {
        combine::expiry(now, self.left_timeout).unwrap_or(0).max(0)
    }
}

/// The rules for keeping removals. They edit the copy of a key that the caller passes, and never the stored keys.
#[derive(Clone, Copy)]
pub(crate) struct Retention<'a> {
    pub(crate) config: &'a GossipConfig,
    /// For the members' capabilities, and the ledger of old removals.
    pub(crate) contents: &'a Contents,
}

impl Retention<'_> {
    /// Returns `true` if keys of this codec have a horizon.
    pub(crate) fn has_horizon(&self, codec: &KeyCodec) -> bool {
        codec.holds_values() && !self.config.removal_window.is_zero()
    }

    /// Returns `true` if the window is in force for keys of this codec. Other programs create keys without a timestamp,
    /// so an old delete would reject their writes.
    pub(crate) fn keeps_removals(&self, codec: &KeyCodec) -> bool {
        self.has_horizon(codec) && self.contents.lock().fleet.allows_window(self.config.is_annulus_only(&codec.route))
    }

    /// Returns the horizon that rule 4 gives a key of this codec.
    pub(crate) fn least_horizon(&self, codec: &KeyCodec) -> i64 {
        if self.has_horizon(codec) && !self.keeps_removals(codec) { self.contents.lock().fleet.started } else { 0 }
    }

    /// Returns the latest time that a delete or a horizon can have without being in the future. Those on the disk never
    /// are, because the clock may be behind after a boot.
    pub(crate) fn latest_time(&self, unix_secs: i64) -> i64 {
        let by_clock = unix_secs.saturating_add_unsigned(self.config.max_clock_skew.as_secs());
        by_clock.max(self.contents.lock().ledger.latest_loaded)
    }

    /// Returns the Unix time in seconds before which removals expire.
    pub(super) fn expires_before(&self, now: Now) -> i64 {
        if self.contents.lock().fleet.holds_expiry(now.unix_secs()) { 0 } else { self.config.window_start(now) }
    }

    /// Records that removals before `horizon` were dropped, if that shortens the window.
    pub(super) fn record_drop(&self, now: Now, key: &str, codec: &KeyCodec, is_delete: bool, horizon: i64) {
        let until = horizon + self.config.window_secs();
        if until > now.unix_secs() + TOLERANCE_SECS && self.keeps_removals(codec) {
            self.contents.lock().ledger.record_drop(key, is_delete, horizon, until);
        }
    }

    fn is_over_budget(&self) -> bool {
        self.contents.lock().ledger.bytes > self.config.tombstone_budget()
    }

    /// Returns when old removals can next expire, or `None` if there are none.
    pub(crate) fn next_expiry(&self, now: Now) -> Option<Instant> {
        let state = self.contents.lock();
        if state.ledger.tombstones.is_empty() && state.ledger.deletes.is_empty() {
            return None;
        }
        let next_batch = self.config.window_start(now) + self.config.batch_secs() + self.config.window_secs();
        let due = if now.unix_secs() < state.fleet.hold_ends { state.fleet.hold_ends } else { next_batch };
        Some(now.mono + Duration::from_secs(due.unsigned_abs()).saturating_sub(now.unix))
    }
}

impl GossipStore {
    pub(crate) const fn retention(&self) -> Retention<'_> {
        Retention { config: &self.config, contents: &self.contents }
    }

    /// Drops the oldest removals of one key if they have left the window or exceed the budget. Returns the bytes
    /// visited, or `None` if nothing is due.
    pub(crate) fn expire_oldest(&mut self, now: Now) -> Option<usize> {
        if self.expire_oldest_delete(now) || self.expire_oldest_keyless(now) {
            return Some(0);
        }

        let (oldest, key) = self.contents.lock().ledger.tombstones.first().cloned()?;
        let has_expired = oldest < self.retention().expires_before(now);
        if !has_expired && !self.retention().is_over_budget() {
            return None;
        }

        let mut stored = self.contents.lookup(&key)?;
        let visited = stored.retained.bytes();
        let cut = if has_expired { oldest } else { entries::next_cut(now, oldest) };
        self.retention().fit_tombstones(now, &key, &mut stored, cut);
        self.put_back(&key, stored);
        Some(visited)
    }
}
