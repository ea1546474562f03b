//! Old tombstones of entries. They are handled through the type's own merge, so every mergeable type has them.

use std::cmp::Ordering;
use std::ops::Range;

use bytes::Bytes;

use super::Retention;
use crate::clock::Now;
use crate::kv::codec::Codec;
use crate::kv::gossip::GossipStore;
use crate::kv::gossip::merge::combine::{self, Merged};
use crate::kv::gossip::merge::decode::decode;
use crate::kv::gossip::merge::outcome::{Outcome, Rejection};
use crate::kv::gossip::state::Origin;
use crate::kv::gossip::state::liveness::Liveness;
use crate::kv::gossip::state::retained::Cost;
use crate::kv::gossip::state::stored::Stored;
use crate::kv::pair::{ExtendedPair, MAX_VALUE_LEN};
use crate::kv::value::{ForgottenRemovals, Value, ValueError};

/// Bytes by which a key's old tombstones may exceed the size of its value. Every repair of the key carries them.
const KEY_BUDGET: usize = 256 << 10;

/// Old tombstones of this many times their budget are dropped together, because a search would take too long.
const MAX_EXCESS: usize = 4;

impl Stored {
    /// Merges a peer's value, except for the entries that old tombstones remove.
    pub(crate) fn merged(&self, incoming: &Value, now: Now) -> Result<Option<Merged>, ValueError> {
        match combine::merged(&*self.codec, self.whole(), incoming, now)? {
            Some(news) if !self.retained.is_empty() => combine::merged(&*self.codec, &self.value, &news.change, now),
            merged => Ok(merged),
        }
    }
}

impl Retention<'_> {
    /// Returns the time before which the tombstones in a change are not stored.
    pub(crate) fn expired_before(&self, now: Now, stored: &Stored) -> Option<i64> {
        let old = combine::expiry(now, self.config.left_timeout)?;
        Some(if self.keeps_removals(&stored.codec) { old.min(stored.retained.horizon) } else { old })
    }

    /// Applies a change that is about to be committed to the key's old tombstones.
    pub(crate) fn track_change(
        &self,
        now: Now,
        next: &mut Stored,
        change: &Value,
        has_tombstones: bool,
    ) -> Result<(), ValueError> {
        if !self.has_horizon(&next.codec) {
            return Ok(());
        }
        next.raise_horizon(self.least_horizon(&next.codec));
        if next.liveness.deleted || has_tombstones {
            next.retained.removed_at = now.unix_secs();
        }
        if next.liveness.deleted {
            next.retained.clear();
        }
        if let Some(whole) = &mut next.retained.whole {
            whole.value = next.codec.join(&whole.value, change, now)?.value;
        }
        Ok(())
    }

    /// Combines a local write with the stored value, such that no old tombstone removes a part of it.
    pub(crate) fn combine_past_tombstones(
        &self,
        now: Now,
        key: &str,
        next: &mut Stored,
        incoming: &Value,
        combine: combine::Combine,
    ) -> Result<Option<Merged>, ValueError> {
        self.drop_unless_kept(now, next);
        let Some(mut merged) = combine(&*next.codec, &next.value, incoming, now)? else { return Ok(None) };
        if next.retained.is_empty() || !removes_part(next.whole(), &merged.change, now) {
            return Ok(Some(merged));
        }

        // A type such as `MergeMap` orders a new entry after the tombstone that it replaces.
        if let Some(ordered) = combine(&*next.codec, next.whole(), incoming, now)? {
            let change = ordered.change.without_tombstones(Some(self.config.old_before(now))).0;
            merged.value = merged.value.join(&change, now)?.value;
            merged.change = merged.change.join(&change, now)?.value;
        }
        if removes_part(next.whole(), &merged.change, now) {
            let wins = |cut| !removes_part(&next.whole().without_tombstones(Some(cut)).0, &merged.change, now);
            let cut = self.search(now, next, wins).end;
            self.give_way(now, key, next, cut);
        }
        Ok(Some(merged))
    }

    /// Returns `horizon`, or 0 if it is in the future.
    pub(crate) fn horizon_of(&self, now: Now, horizon: i64) -> i64 {
        if (0..=self.latest_time(now.unix_secs())).contains(&horizon) { horizon } else { 0 }
    }

    /// Returns a peer's value without the tombstones that the peer would have dropped if it knew the key's horizon.
    pub(crate) fn past_horizon(&self, now: Now, stored: &Stored, value: &Value, sent: i64) -> Value {
        if sent >= stored.retained.horizon || !self.keeps_removals(&stored.codec) {
            return value.clone();
        }
        let value = value.without_tombstones(Some(self.expired_before(now, stored).unwrap_or(0))).0;
        without_future_tombstones(&value, now, self.horizon_of(now, stored.retained.horizon))
    }

    /// Adds to a peer's value the entries of either copy that a forgotten removal in the other one would discard.
    /// `order` compares the peer's horizon with the one that the key had before.
    pub(crate) fn with_recreated(&self, now: Now, stored: &Stored, value: Value, order: Ordering) -> Value {
        let before = match stored.retained.horizon {
            0 => return value,
            // The clock is behind, so it cannot tell which removals are recent.
            horizon if horizon > now.unix_secs() + 1 => horizon,
            horizon => horizon.min(self.config.old_before(now)),
        };
        let ours = stored.value.recreated_after(&value, ForgottenRemovals { before, is_later_copy: order.is_lt() });
        let theirs = value.recreated_after(&stored.value, ForgottenRemovals { before, is_later_copy: order.is_gt() });
        ours.iter().chain(&theirs).fold(value, |value, part| value.join(part, now).map_or(value, |both| both.value))
    }

    /// Drops all old tombstones of a key if the window is not in force.
    pub(crate) fn drop_unless_kept(&self, now: Now, stored: &mut Stored) {
        if stored.retained.is_empty() || self.keeps_removals(&stored.codec) {
            return;
        }
        let old = self.config.old_before(now);
        let after_last = old.min(stored.retained.removed_at + 1);
        // A tombstone from a fast clock is later than its arrival.
        let later = stored.whole().without_tombstones(Some(after_last)).0.without_tombstones(Some(old)).1;
        stored.raise_horizon(if later == 0 { after_last } else { old });
        stored.retained.clear();
        stored.encoded = None;
    }

    /// Drops the old tombstones that are before `cut`, outside the window or over the key's budget. Measures the rest.
    pub(crate) fn fit_tombstones(&self, now: Now, key: &str, stored: &mut Stored, cut: i64) {
        let mut cut = cut.max(stored.retained.horizon).max(self.expires_before(now));
        loop {
            self.give_way(now, key, stored, cut);
            let Some(old) = stored.old_tombstones() else { return stored.retained.clear() };
            let size = |value| stored.codec.encode(value).map_or(MAX_VALUE_LEN, |bytes| bytes.len());
            let bytes = size(&old);
            let mut budget = KEY_BUDGET;
            if bytes > budget || stored.size_bound.saturating_add(bytes) > MAX_VALUE_LEN {
                let value = size(&stored.value);
                budget = (budget + value).min(MAX_VALUE_LEN.saturating_sub(value));
            }
            if bytes > budget * MAX_EXCESS {
                cut = i64::MAX;
                continue;
            }

            let oldest = self.search(now, stored, |cut| old.without_tombstones(Some(cut)).1 > 0).start.max(cut);
            if bytes <= budget {
                stored.retained.cost = Some(Cost { bytes, oldest });
                return;
            }
            cut = next_cut(now, oldest);
        }
    }

    /// Drops the old tombstones before `cut`. The horizon moves only if there are any.
    fn give_way(&self, now: Now, key: &str, stored: &mut Stored, cut: i64) {
        let Some(whole) = &mut stored.retained.whole else { return };
        let old = self.config.old_before(now);
        let cut = cut.min(old);
        let (rest, dropped) = whole.value.without_tombstones(Some(cut));
        whole.value = rest;
        if cut == old {
            stored.retained.clear();
        }
        if dropped > 0 {
            stored.value = stored.value.without_tombstones(Some(cut)).0;
            stored.encoded = None;
            stored.raise_horizon(cut);
            self.record_drop(now, key, &stored.codec, stored.liveness.deleted, cut);
        }
    }

    /// Returns a range around the earliest time for which `holds`, among the times of a key's old tombstones. The range
    /// is at most a sixteenth of its age.
    fn search(&self, now: Now, stored: &Stored, holds: impl Fn(i64) -> bool) -> Range<i64> {
        let mut range = stored.retained.horizon.max(self.expires_before(now))..self.config.old_before(now);
        while range.end - range.start > ((now.unix_secs() - range.end) / 16).max(1) {
            let middle = range.start + (range.end - range.start) / 2;
            if holds(middle) {
                range.end = middle;
            } else {
                range.start = middle;
            }
        }
        range
    }
}

impl GossipStore {
    /// Drops the tombstones before a peer's horizon.
    pub(crate) fn adopt_horizon(&mut self, now: Now, key: &str, stored: &mut Stored, horizon: i64) {
        // The stored horizon is in the future after this node's clock was set back.
        let horizon = horizon.max(self.retention().horizon_of(now, stored.retained.horizon));
        if horizon == stored.retained.horizon || stored.liveness.deleted {
            return;
        }
        stored.retained.horizon = horizon;
        stored.encoded = None;
        stored.value = without_future_tombstones(&stored.value, now, horizon);
        if let Some(whole) = &mut stored.retained.whole {
            whole.value = without_future_tombstones(&whole.value, now, horizon);
        }
        self.age_tombstones(now, key, stored);
        self.retention().fit_tombstones(now, key, stored, horizon);
        self.put_back(key, stored.clone());
    }

    /// Merges the old tombstones of a pair whose value was just merged. They spread by repair, not by broadcast.
    pub(crate) fn merge_old_tombstones(
        &mut self,
        now: Now,
        pair: &ExtendedPair,
        sent: Liveness,
        origin: Origin,
    ) -> Result<Outcome, Rejection> {
        if pair.added.old_tombstones.is_empty() {
            return Ok(Outcome::Unchanged);
        }
        let Some(mut next) = self.contents.lookup(&pair.key) else { return Ok(Outcome::Unchanged) };
        let is_outdated = next.liveness.ignores(sent) || next.liveness.splits(sent);
        if !self.retention().has_horizon(&next.codec) || next.liveness.deleted || is_outdated {
            return Ok(Outcome::Unchanged);
        }

        let old = decode(&*next.codec, &pair.added.old_tombstones, None)?;
        let old = old.without_tombstones(Some(next.retained.horizon)).0;
        let admission = self.admit(now, &pair.key, &next.codec, old, Some(&next), origin)?;
        let Some(merged) = next.merged(&admission.value, now)? else { return Ok(admission.outcome) };
        // Live entries must arrive in the value, which the size limits cover.
        if !has_live_part(&next.value, &merged.change, now) {
            return Ok(admission.outcome);
        }

        next.retain_tombstones(now);
        let value = merged.value.without_tombstones(Some(self.config.old_before(now))).0;
        let outcome =
            self.commit_remote(now, &pair.key, next, Merged { value, ..merged }, Some(Bytes::new()), origin.quiet())?;
        self.sweep_key(now, &pair.key);
        if self.retention().is_over_budget() {
            self.contents.lock().sweep_by(Some(now.mono));
        }
        Ok(outcome.max(admission.outcome))
    }
}

/// Returns the time up to which tombstones give way in one step, which takes a quarter of the remaining window.
pub(crate) fn next_cut(now: Now, oldest: i64) -> i64 {
    oldest + (now.unix_secs() - oldest).max(0) / 4 + 1
}

/// Drops the tombstones between `now` and `horizon`, which only look recent because the clock is behind. They would
/// erase entries that were created again. In a last-writer-wins type they cannot, so it keeps them.
fn without_future_tombstones(value: &Value, now: Now, horizon: i64) -> Value {
    let future = now.unix_secs() + 1;
    if horizon <= future || value.is_last_writer_wins() {
        return value.clone();
    }
    let rest = value.without_tombstones(Some(horizon)).0;
    let past = value.without_tombstones(Some(future)).0.join(value, now).ok().and_then(|joined| joined.change);
    past.and_then(|past| rest.join(&past, now).ok()).map_or(rest, |joined| joined.value)
}

/// Returns `true` if a tombstone in `whole` removes a live entry of `change`.
pub(crate) fn removes_part(whole: &Value, change: &Value, now: Now) -> bool {
    let Ok(joined) = whole.join(change, now) else { return false };
    // The first check visits only the change, and nearly always suffices.
    !joined.change.is_some_and(|news| has_live_part(&news, change, now)) && !has_live_part(&joined.value, change, now)
}

/// Returns `true` if every live entry of `part` is live in `value`, in that version or a later one.
fn has_live_part(value: &Value, part: &Value, now: Now) -> bool {
    let joined = value.without_tombstones(None).0.join(&part.without_tombstones(None).0, now);
    joined.is_ok_and(|joined| joined.change.is_none())
}
