//! The commit step, which every change of a key's content or liveness goes through.
//!
//! The next version is computed on a copy of the key. All application code runs on that copy, so that the store changes
//! atomically or not at all.

use std::sync::Arc;

use bytes::Bytes;

use super::combine::Merged;
use super::outcome::{Limit, Rejection};
use super::withdrawal::{removed_entries, removed_key};
use crate::clock::Now;
use crate::kv::codec::{Codec, CodecError, KeyCodec};
use crate::kv::gossip::state::history::Direction;
use crate::kv::gossip::state::liveness::Liveness;
use crate::kv::gossip::state::packed::{MAX_PACKED_BYTES, Packed};
use crate::kv::gossip::state::slot::Slot;
use crate::kv::gossip::state::stored::{OwnChange, Stored};
use crate::kv::gossip::state::{Origin, Usage};
use crate::kv::gossip::{GossipStats, GossipStore, MessageWay, Output};
use crate::kv::pair::{ExtendedPair, MAX_VALUE_LEN};
use crate::kv::panic_guard::Panicked;
use crate::kv::store::CasOutcome;
use crate::kv::undecodable::check_write;
use crate::kv::value::{Value, ValueError};
use crate::wire::message::UserBroadcast;

/// Why a merged value was not stored.
pub(crate) enum CommitError {
    /// The codec failed to encode the merged value.
    Encode,
    /// The encoded change does not decode.
    Unreadable(CodecError),
    Panicked(Panicked),
    Exceeds(Limit),
}

impl From<CodecError> for CommitError {
    fn from(error: CodecError) -> Self {
        error.panicked().cloned().map_or(Self::Encode, Self::Panicked)
    }
}

impl From<ValueError> for CommitError {
    fn from(error: ValueError) -> Self {
        match error {
            ValueError::Type(_) => Self::Encode,
            ValueError::Panicked(fault) => Self::Panicked(fault),
        }
    }
}

/// A change that the store has made.
pub(crate) struct Committed {
    pub(crate) change: Value,
    pub(crate) version: u64,
    /// Whether the change only removes entries that an application's value did not have.
    pub(crate) is_invisible: bool,
}

impl Committed {
    pub(crate) fn outcome(committed: Option<Self>) -> CasOutcome {
        committed.map_or(CasOutcome::Unchanged, |one| CasOutcome::Written { delta: one.change, version: one.version })
    }
}

impl Stored {
    /// Checks that the key's next `value` fits in `room` bytes. Encodes it only if the bound on its size does not.
    fn fit(&mut self, value: &Value, room: usize) -> Result<(), CommitError> {
        if self.size_bound > MAX_VALUE_LEN.min(room) {
            self.size_bound = self.codec.encode(value)?.len();
        }
        match self.size_bound {
            size if size > MAX_VALUE_LEN => Err(CommitError::Exceeds(Limit::Value { size })),
            size if size > room => Err(CommitError::Exceeds(Limit::Bytes)),
            _ => Ok(()),
        }
    }

    /// Returns `true` if the key is new or has discarded its content. It then has no version yet.
    const fn has_restarted(&self) -> bool {
        self.version == 0
    }

    /// Returns `true` if readers would not notice the change.
    fn hides(&self, change: &Value, now: Now) -> bool {
        let stays_alive = !self.has_restarted() && !self.liveness.deleted && self.deleted_since.is_none();
        self.codec.holds_values() && stays_alive && change.removes_only_absent(Some(&self.value), now)
    }

    fn set_value(&mut self, value: Value, now: Now) {
        self.value = value;
        self.encoded = None;
        self.settled = false;
        self.deleted_since = self.liveness.deleted.then(|| self.deleted_since.unwrap_or(now.mono));
    }
}

impl GossipStats {
    /// Returns the gauge that counts a key.
    fn gauge_of(&mut self, slot: &Slot) -> &mut u64 {
        if slot.liveness().deleted { &mut self.deleted_keys } else { &mut self.keys }
    }
}

impl GossipStore {
    /// Stores a merged value with the codec and liveness of `next`, and queues the resulting outputs. `encoded` is the
    /// encoded change, if available.
    pub(crate) fn commit(
        &mut self,
        now: Now,
        key: &str,
        next: Stored,
        merged: Merged,
        encoded: Option<Bytes>,
        origin: Origin,
    ) -> Result<Committed, CommitError> {
        match next.liveness.deleted {
            true => self.commit_delete(now, key, next, merged, encoded, origin),
            false => self.commit_value(now, key, next, merged, encoded, origin),
        }
    }

    /// Like [`GossipStore::commit`], and stores the value even in a deleted key.
    pub(super) fn commit_value(
        &mut self,
        now: Now,
        key: &str,
        mut next: Stored,
        merged: Merged,
        encoded: Option<Bytes>,
        origin: Origin,
    ) -> Result<Committed, CommitError> {
        let Merged { value, change } = merged;
        let beats = self.digests.beats(key, &change).filter(|_| !next.liveness.deleted);
        // A change that has only heartbeats is sent in the compact encoding. Skip the full encoding unless a member
        // needs it.
        let is_compact = beats.is_some() && !self.full_encoding_needed;
        let encoded = match encoded {
            Some(encoded) => encoded,
            None if is_compact => Bytes::new(),
            None => next.codec.encode(&change)?.into(),
        };
        let has_tombstones = beats.is_none() && change.without_tombstones(None).1 > 0;
        self.retention().track_change(now, &mut next, &change, has_tombstones)?;
        let wire = next.pair_of(key, encoded);

        if beats.is_none() {
            let rest = if change.is_same(&value) { 0 } else { next.size_bound };
            next.size_bound = rest.saturating_add(wire.value.len());
        }
        let earlier = self.contents.slot(key);
        let mut room = self.make_room(now, earlier.as_ref(), &next.codec, origin);
        if room.is_some_and(|room| room < next.size_bound) {
            self.contents.measure_except(key);
            room = self.make_room(now, earlier.as_ref(), &next.codec, origin);
        }
        next.fit(&value, room.ok_or(CommitError::Exceeds(Limit::Keys))?)?;
        if origin.is_local {
            if beats.is_none() && !next.liveness.deleted {
                check_write(&*next.codec, &change, &wire.value).map_err(CommitError::Unreadable)?;
            }
            next.own = Some(OwnChange::with(next.own, &change, &next.codec, now));
        }
        // Fail the commit if the entry names are unavailable. Without them, the broadcast queue could replace this
        // broadcast with a newer one that lacks its entries.
        let content = if is_compact { Vec::new() } else { change.try_content().map_err(CommitError::Panicked)? };

        let is_invisible = has_tombstones && next.hides(&change, now);
        let removes = removed_key(earlier.as_ref(), next.liveness.deleted, next.has_restarted())
            .or_else(|| has_tombstones.then(|| removed_entries(&next, &change, now)));
        let version = self.contents.lock().last_version + 1;
        next.version = version;
        next.set_value(value, now);

        let name = earlier.as_ref().map_or_else(|| key.into(), |earlier| earlier.name().clone());
        let retires = self.digests.record_write(&name, &next.codec, &next.value, next.liveness.deleted);
        match &beats {
            Some(beats) => self.digests.record_beats(beats),
            None => self.repair().compare_soon(now.mono),
        }
        self.stats.changed_heartbeats += u64::from(beats.is_some());
        if !origin.is_quiet && self.recorder().is_enabled() {
            let way = if is_compact { MessageWay::Heartbeats } else { MessageWay::Broadcast };
            self.recorder().record(now, Direction::Sent, way, &wire, &change.content(), version);
        }
        let broadcast = (!origin.is_quiet).then(|| UserBroadcast {
            key: name.clone(),
            content,
            version,
            local: origin.is_local,
            annulus_only: self.config.is_annulus_only(&next.codec.route),
            payload: if is_compact { Bytes::new() } else { wire.to_bytes() },
            beats: beats.unwrap_or_default(),
            retires,
            removes,
        });
        self.install(now, &Slot::opened(name, next), origin, broadcast, is_invisible);
        Ok(Committed { change, version, is_invisible })
    }

    /// Stores a live key that is new here straight from its bytes, as a start or a catch-up does for nearly every key.
    /// The result equals that of merging and then packing it. Returns `false` if the pair needs that merge.
    pub(super) fn commit_packed(
        &mut self,
        now: Now,
        pair: &ExtendedPair,
        codec: &KeyCodec,
        liveness: Liveness,
        horizon: i64,
        origin: Origin,
    ) -> Result<bool, Rejection> {
        let has_removals =
            liveness.deleted || !pair.added.old_tombstones.is_empty() || self.contents.keyless(&pair.key).is_some();
        let is_plain = codec.holds_values() && !has_removals && pair.value.len() <= MAX_PACKED_BYTES;
        if !is_plain || !codec.check_packable(&pair.value).map_err(|_| Rejection::Panicked)? {
            return Ok(false);
        }
        if self.make_room(now, None, codec, origin).is_none_or(|room| room < pair.value.len()) {
            return Ok(false);
        }

        let horizon = horizon.max(self.retention().least_horizon(codec));
        let version = self.contents.lock().last_version + 1;
        let packed = Packed::received(codec.route.clone(), &pair.value, version, liveness, horizon);
        let slot = Slot::packed(Arc::from(pair.key.as_str()), packed);
        self.install(now, &slot, origin, None, false);
        self.repair().update_digest(slot.name(), Some(slot.clone()));
        self.repair().compare_soon(now.mono);
        Ok(true)
    }

    /// Makes `slot` the current version of its key. Runs no application code under the lock, and cannot fail.
    fn install(&mut self, now: Now, slot: &Slot, origin: Origin, broadcast: Option<UserBroadcast>, is_invisible: bool) {
        let key = slot.name();
        let liveness = slot.liveness();
        let mut state = self.contents.lock();
        state.last_version = slot.version();
        if slot.route().goes_first && !self.config.left_timeout.is_zero() {
            state.tombstones.name(key, slot.tombstones());
        }
        if let Some(journal) = &mut state.journal {
            journal.committed(now, slot.route(), origin);
        }
        let replaced = state.put(slot);
        let replaced = replaced.as_ref();
        let _ended = state.hide_commit(key, replaced);
        // An unsettled key has a sweep scheduled already.
        if !slot.is_settled() && replaced.is_none_or(Slot::is_settled) {
            state.sweep_by(self.config.sweep_interval().map(|interval| now.mono + interval));
        }

        if let Some(change) = replaced.filter(|_| !origin.is_local).and_then(|old| old.own_change_lost_to(liveness)) {
            let removed_at = liveness.delete_time();
            state.outputs.push_back(Output::Discarded { key: key.clone(), change, removed_at, is_delete: true });
        }
        if let Some(broadcast) = broadcast {
            state.outputs.push_back(Output::Broadcast(broadcast));
        }
        let stays_absent = liveness.deleted && replaced.is_none_or(|old| old.liveness().deleted);
        if !is_invisible && !stays_absent {
            state.outputs.push_back(Output::Changed { key: key.clone(), entry: slot.entry() });
            self.stats.changed += 1;
        }

        if let Some(old) = replaced {
            let gauge = self.stats.gauge_of(old);
            *gauge = gauge.saturating_sub(1);
        }
        *self.stats.gauge_of(slot) += 1;
        state.stats = self.stats;
        // The earlier values are dropped after the lock.
        drop(state);
    }

    /// Returns the largest size that a key's value may have, or `None` if there is no room for another key. Old deletes
    /// give way to a new key. A `known` value may always keep its size, and rings are exempt from the limit on bytes.
    fn make_room(&mut self, now: Now, known: Option<&Slot>, codec: &KeyCodec, origin: Origin) -> Option<usize> {
        if origin.is_trusted {
            return Some(usize::MAX);
        }
        let size = known.map_or(0, Slot::size_bound);
        let state = self.contents.lock();
        // A value that a node has accepted must still fit after the rings have grown.
        let extra = if !origin.is_local && codec.holds_values() { state.internal } else { Usage::default() };
        let others = state.bytes.saturating_sub(size + extra.bytes);
        drop(state);

        let has_reserve = codec.is_apart();
        let max_keys = if has_reserve { self.config.max_keys_with_reserve() } else { self.config.max_keys };
        let max_bytes = if has_reserve { self.config.max_bytes_with_reserve() } else { self.config.max_bytes };
        let max_bytes = origin.ceiling.unwrap_or(max_bytes);
        if known.is_none() && !self.limit_keys(now, max_keys.saturating_add(extra.keys).checked_sub(1)?) {
            return None;
        }
        Some(if codec.goes_first() { usize::MAX } else { max_bytes.saturating_sub(others).max(size) })
    }
}
