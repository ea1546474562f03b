//! Orders a delete and the changes that were made through other nodes at about the same time.
//!
//! A write to a key that looks alive carries the key's creation time, so every delete that the writer had not seen
//! [discards](super::recreation) it. These rules make the later change win instead. `gossip/tests/order_model.rs`
//! checks them, and shows that each one is needed:
//!
//! 1. A delete of a key that looks deleted is a new delete.
//! 2. Removing an entry that looks absent leaves a tombstone.
//! 3. A missing or deleted key keeps the [tombstones](super::keyless) that follow its last delete.
//! 4. A node that learns of a delete within [`CONNECTED`] repeats its own entries that are stamped after it.
//! 5. Writes from both sides of a delete can meet in one copy before the delete arrives. That copy then keeps only the
//!    entries that are stamped after the delete. If its type has no stamps, it is discarded.
//!
//! In these examples, the nodes A, B and C change one key in this order, and do not see each other's changes in time:
//!
//! | Rule | The key at first | Changes | Result without the rule |
//! |---|---|---|---|
//! | 1 | Deleted | A writes `x`. B deletes the key | `x` survives the later delete |
//! | 2 | Alive, without `x` | A writes `x`. B removes `x` | `x` survives the later removal |
//! | 3 | Missing | A writes `x`. B removes `x` | `x` survives, because B has no key for the tombstone |
//! | 4 | Alive | A deletes the key. B writes `x` | The earlier delete discards `x` |
//! | 5 | Missing | A writes `x`. B deletes the key. C writes `y`, and merges A's copy | `x` survives beside `y` |
//!
//! Rules 3 and 5 are part of the [join of two rows](super::row::join). Rule 4 needs the writer's memory, because only
//! the writer knows whether it was cut off.
//!
//! Stamps decide only between changes that did not see each other. A delete is dated after the entries that it saw, and
//! a key that was created after it keeps all its entries. Where a change cannot be repeated, the node records the loss
//! in the key's [`Fate`](crate::kv::gossip::state::fate::Fate), and a confirmation fails.

use std::time::Duration;

use super::update::Update;
use crate::clock::Now;
use crate::kv::codec::KeyCodec;
use crate::kv::gossip::state::Origin;
use crate::kv::gossip::state::liveness::Liveness;
use crate::kv::gossip::state::stored::{OwnChange, Stored, is_recent};
use crate::kv::gossip::{Contents, GossipStore};
use crate::kv::types::lww_map::micros;
use crate::kv::value::Value;

/// The time in which a delete must reach a writer. A writer that learns of it later counts as cut off.
const CONNECTED: Duration = Duration::from_secs(30);

const CONNECTED_MICROS: i64 = CONNECTED.as_micros() as i64;

/// A time that is further than this from the local clock says nothing about order, in microseconds.
const TOLERANCE_MICROS: i64 = 1_000_000;

/// Returns the time for a delete of `seen`: now, or its latest stamp if that is at most [`CONNECTED`] ahead. A later
/// stamp needs no such care, because its writer's clock makes the delete look too old for rule 4.
pub(super) fn delete_time(seen: &Value, now: Now) -> i64 {
    let now = micros(now);
    latest_stamp(seen, now + CONNECTED_MICROS).map_or(now, |stamp| stamp.max(now))
}

/// Returns `true` unless a removal at `removed` is known to follow a change at `changed`. Times are microseconds.
pub(crate) fn may_precede(removed: i64, changed: i64, now: Now) -> bool {
    removed < changed || removed > micros(now) + TOLERANCE_MICROS
}

/// Returns the latest stamp up to `limit`.
pub(super) fn latest_stamp(value: &Value, limit: i64) -> Option<i64> {
    let mut latest = None;
    value.with_stamps(|stamp| {
        latest = latest.max((stamp <= limit).then_some(stamp));
        true
    })?;
    latest
}

impl OwnChange {
    /// Adds `change` to `known`, this node's recent changes to the key. Drops those once they have expired.
    pub(super) fn with(known: Option<Self>, change: &Value, codec: &KeyCodec, now: Now) -> Self {
        let recent = known.filter(|own| is_recent(own.last, now));
        let joined = recent.as_ref().and_then(|own| own.change.join(change, now).ok());

        let time = micros(now);
        let mut is_timely = true;
        let check = |stamp: i64| {
            is_timely &= stamp.abs_diff(time) <= TOLERANCE_MICROS.unsigned_abs();
            true
        };
        let is_stamped = codec.holds_values() && change.with_stamps(check).is_some() && is_timely;
        Self {
            change: joined.map_or_else(|| change.clone(), |joined| joined.value),
            latest: change.clone(),
            last: now.mono,
            micros: time,
            unstamped_micros: if is_stamped { recent.map_or(0, |own| own.unstamped_micros) } else { time },
        }
    }
}

impl Contents {
    /// Records the loss if a peer's `change` of `stored` removes entries that this node wrote after the removal.
    pub(super) fn follow_entry_removals(&self, now: Now, key: &str, stored: &Stored, change: &Value) {
        let Some(own) = stored.own.as_ref().filter(|_| !stored.liveness.deleted) else { return };
        let discards = |written| change.removal_of(written).is_some_and(|at| may_precede(at, own.micros, now));
        if discards(&own.change) {
            let is_latest_lost = discards(&own.latest);
            let mut state = self.lock();
            let fate = state.fates.entry(key.into()).or_default();
            fate.entries_lost = stored.version;
            fate.is_latest_lost |= is_latest_lost;
        }
    }

    /// Returns a key's state for a local operation. Forgets that the previous operation was discarded, so that a retry
    /// can be confirmed.
    pub(crate) fn begin_operation(&self, key: &str) -> Option<Stored> {
        if let Some(fate) = self.lock().fates.get_mut(key) {
            fate.is_latest_lost = false;
        }
        self.lookup(key)
    }
}

impl GossipStore {
    /// Deletes a key that rule 5 has emptied. This applies only if `copy` was created in the millisecond after its
    /// cutoff, because such a creation may be dated ahead and so may really precede the delete.
    pub(super) fn finish_delete(&mut self, now: Now, key: &str, copy: Liveness) {
        let Some(stored) = self.contents.lookup(key).filter(|stored| stored.liveness.millis == copy.cutoff + 1) else {
            return;
        };
        if stored.value.without_tombstones(None).0.is_empty() {
            let liveness = stored.liveness.deleted_at(0);
            let value = stored.value.clone();
            let update = Update { value: &value, bytes: None, liveness, horizon: 0 };
            let _ = self.merge_remote(now, key, stored.codec.clone(), update, Some(stored), Origin::PEER);
        }
    }

    /// Applies rule 4 after a peer's update has changed the liveness that a live key had `earlier`.
    pub(super) fn follow_delete(&mut self, now: Now, key: &str, earlier: &Stored) {
        let Some((own, current)) = earlier.own.as_ref().zip(self.contents.lookup(key)) else { return };
        let deleted_at = current.liveness.delete_time();
        let has_survived = !current.liveness.deleted && !current.liveness.discards(earlier.liveness);
        // The record of the node's changes lasts as long as the content does.
        let is_intact = has_survived && current.own.is_some();
        if is_intact || !may_precede(deleted_at, own.micros, now) {
            return;
        }

        let is_connected = (micros(now) - CONNECTED_MICROS..=micros(now) + TOLERANCE_MICROS).contains(&deleted_at);
        let may_repeat = has_survived || (is_connected && self.all_discard(&current.codec));
        let is_repeated =
            may_repeat && current.liveness.delete_micros > 0 && self.repeat(now, key, own, &earlier.value, current);
        let is_kept = is_repeated && own.unstamped_micros <= deleted_at;

        let version = self.contents.current_version(key);
        let mut state = self.contents.lock();
        let fate = state.fates.entry(key.into()).or_default();
        fate.repeated = version;
        if !is_kept {
            fate.key_lost = earlier.version;
            fate.is_latest_lost = true;
        }
    }

    /// Writes this node's entries again that follow the last delete, unless others have replaced them in the
    /// `discarded` value. Returns `false` if that is not possible.
    fn repeat(&mut self, now: Now, key: &str, own: &OwnChange, discarded: &Value, current: Stored) -> bool {
        let period = current.liveness.delete_micros + 1..=micros(now) + TOLERANCE_MICROS;
        let Some(later) = own.change.with_stamps(|stamp| period.contains(&stamp)) else { return false };
        let change = match discarded.minus(&later, now) {
            Some(others) => later.minus(&others, now),
            None => Some(later),
        };
        let Some(change) = change.filter(|change| !change.is_empty()) else { return true };
        let Some(latest) = latest_stamp(&change.without_tombstones(None).0, i64::MAX) else {
            return self.merge_keyless(now, key, &current.codec, Some(change), Origin::LOCAL).is_ok();
        };

        let update = Update { value: &change, bytes: None, liveness: current.liveness.repeated(latest), horizon: 0 };
        let _ = self.merge_remote(now, key, current.codec.clone(), update, Some(current), Origin::LOCAL);
        let holds_it = |stored: &Stored| !stored.liveness.deleted && change.minus(stored.whole(), now).is_none();
        let Some(mut stored) = self.contents.lookup(key).filter(holds_it) else { return false };

        // A further delete is compared with the time of the writes, not with that of their repetition.
        let change = stored.own.and_then(|since| since.change.join(&change, now).ok()).map_or(change, |all| all.value);
        stored.own = Some(OwnChange { change, ..own.clone() });
        self.put_back(key, stored);
        true
    }
}
