//! Local writes, and the commit step that all changes go through.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::combine::{self, Merged};
use super::removals::entries::removes_part;
use super::withdrawal::{removed_entries, removed_key};
use crate::clock::Now;
use crate::kv::codec::{Codec, CodecError, KeyCodec};
use crate::kv::gossip::state::history::Direction;
use crate::kv::gossip::state::liveness::Liveness;
use crate::kv::gossip::state::slot::Slot;
use crate::kv::gossip::state::stored::{OwnChange, Stored, new_key};
use crate::kv::gossip::state::{Origin, Usage};
use crate::kv::gossip::{GossipStore, MessageWay, Output};
use crate::kv::pair::MAX_VALUE_LEN;
use crate::kv::panic_guard::Panicked;
use crate::kv::store::{CasOutcome, StoreError, StoreKind};
use crate::kv::undecodable::check_write;
use crate::kv::value::{TypeMismatch, Value, ValueError};
use crate::wire::message::UserBroadcast;

/// Why a merged value was not stored.
pub(crate) enum CommitError {
    /// The codec failed to encode the merged value.
    Encode,
    /// The encoded change does not decode.
    Unreadable(CodecError),
    Panicked(Panicked),
    TooLarge(usize),
    /// A description of the store-wide limit that was reached.
    NoRoom(String),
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

impl GossipStore {
    /// Writes the value that a compare-and-swap has returned. Removing absent entries counts as no change.
    pub(crate) fn write_whole(
        &mut self,
        now: Now,
        key: &str,
        codec: Arc<KeyCodec>,
        stored: Option<Stored>,
        new: &Value,
    ) -> Result<CasOutcome, StoreError> {
        let is_missing = stored.as_ref().is_none_or(|stored| stored.liveness.deleted);
        if is_missing && codec.holds_values() && new.removes_only_absent(None, now) {
            // A value of another type must fail as it does in a key that exists.
            codec.encode(new).map_err(|error| self.failure(key, &error.into()))?;
            let stored = self.merge_keyless(now, key, &codec, Some(new.clone()), Origin::Local);
            stored.map_err(|_| self.failure(key, &CommitError::Encode))?;
            return Ok(CasOutcome::Unchanged);
        }

        match self.write(now, key, codec, stored, new, combine::replaced)? {
            Some(Committed { change, is_invisible: true, .. }) => {
                self.contents.lock().outputs.push_back(Output::Amended { key: key.into(), change });
                Ok(CasOutcome::Unchanged)
            }
            committed => Ok(Committed::outcome(committed)),
        }
    }

    /// Performs a local write. `combine` merges the value into an existing key.
    pub(crate) fn write(
        &mut self,
        now: Now,
        key: &str,
        codec: Arc<KeyCodec>,
        stored: Option<Stored>,
        incoming: &Value,
        combine: combine::Combine,
    ) -> Result<Option<Committed>, StoreError> {
        let rules = codec.clone();
        let mut next = match &stored {
            Some(stored) => Stored { codec, ..stored.clone() },
            None => new_key(codec, incoming.clone(), Liveness::default()),
        };
        let creation_time = || self.creation_time(now, key, incoming);
        let merged = match &stored {
            None => {
                // Timestamp the creation, so that an in-flight delete of an earlier key of this name cannot remove it.
                let purged = Liveness::purged(self.contents.lock().purged_ahead);
                next.liveness = purged.created(creation_time(), &rules);
                self.restore_cutoff(now, key, &mut next);
                combine::first(&*rules, incoming, now)
            }
            Some(stored) if stored.liveness.deleted => {
                next.liveness = stored.liveness.created(creation_time(), &rules).merge(stored.liveness, &rules);
                if self.all_discard(&rules) || stored.is_old_delete() {
                    next = next.restarted(next.liveness, now);
                    combine::first(&*rules, incoming, now)
                } else {
                    combine::recreated(&*rules, &stored.value, incoming, now)
                }
            }
            Some(_) => self.combine_past_tombstones(now, key, &mut next, incoming, combine),
        };
        let merged = merged.map_err(|error| StoreError::of_value(key, error))?;
        let expired = self.expired_before(now, &next);
        // A removal may carry a timestamp from another node's clock, so it may have expired already.
        let merged =
            merged.and_then(|merged| merged.without_expired(stored.as_ref().map(|stored| &stored.value), expired));
        let Some(merged) = merged else { return Ok(None) };
        let committed =
            self.commit(now, key, next, merged, None, Origin::Local).map_err(|error| self.failure(key, &error))?;
        if stored.is_none_or(|stored| stored.liveness.deleted) {
            self.settle_keyless(now, key);
        }
        Ok(Some(committed))
    }

    /// Returns the time for a key's creation. It follows the keyless tombstones that would otherwise remove a part of
    /// `written`, because this node has seen them, whatever the clocks say.
    fn creation_time(&self, now: Now, key: &str, written: &Value) -> Now {
        let Some(keyless) = self.keyless(key).filter(|keyless| removes_part(&keyless.tombstones, written, now)) else {
            return now;
        };
        let after = Duration::from_millis(keyless.latest_micros.unsigned_abs() / 1000 + 1);
        Now { unix: now.unix.max(after), ..now }
    }

    pub(crate) fn failure(&self, key: &str, error: &CommitError) -> StoreError {
        let store = StoreKind::Memberlist;
        let key = key.to_owned();
        match *error {
            CommitError::Encode => StoreError::Type { key, source: TypeMismatch },
            CommitError::Unreadable(ref error) => StoreError::of_write_check(&key, error),
            CommitError::Panicked(ref source) => StoreError::Panicked { key, source: source.clone() },
            CommitError::TooLarge(size) => StoreError::TooLarge { store, key, size, limit: MAX_VALUE_LEN },
            CommitError::NoRoom(ref reason) => {
                StoreError::Refused { store, operation: "the write", key, reason: reason.clone() }
            }
        }
    }

    /// Stores a merged value with the codec and liveness of `next`, and queues the resulting outputs. `encoded` is the
    /// encoded change, if available.
    ///
    /// All application code runs first, so that the store changes atomically or not at all.
    pub(crate) fn commit(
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
        let in_short = beats.is_some() && !self.full_encoding_needed;
        let encoded = match encoded {
            Some(encoded) => encoded,
            None if in_short => Bytes::new(),
            None => next.codec.encode(&change)?.into(),
        };
        self.track_change(now, &mut next, &change)?;
        let wire = next.pair_of(key, encoded);
        if beats.is_none() {
            next.size_bound = next.size_bound.saturating_add(wire.value.len());
        }
        let room = self.value_capacity(now, key, &next.codec, origin)?;
        if next.size_bound > MAX_VALUE_LEN.min(room) {
            next.size_bound = next.codec.encode(&value)?.len();
            if next.size_bound > MAX_VALUE_LEN {
                return Err(CommitError::TooLarge(next.size_bound));
            }
            if next.size_bound > room {
                let most = self.config.max_bytes;
                return Err(CommitError::NoRoom(format!("all values together would exceed the limit of {most} bytes")));
            }
        }
        if origin == Origin::Local && beats.is_none() && !next.liveness.deleted {
            check_write(&*next.codec, &change, &wire.value).map_err(CommitError::Unreadable)?;
        }
        if origin == Origin::Local {
            next.own = Some(OwnChange::with(next.own, &change, &next.codec, now));
        }
        // A key that is new or has discarded its content has no version yet.
        let has_restarted = next.version == 0;
        let is_invisible = next.codec.holds_values()
            && !has_restarted
            && !next.liveness.deleted
            && next.deleted_since.is_none()
            && change.removes_only_absent(Some(&next.value), now);
        next.value = value;
        next.encoded = None;
        next.settled = false;
        next.deleted_since = next.liveness.deleted.then(|| next.deleted_since.unwrap_or(now.mono));
        // Fail the commit if the entry names are unavailable. Without them, the broadcast queue could replace this
        // broadcast with a newer one that lacks its entries.
        let content = if in_short { Vec::new() } else { change.try_content().map_err(CommitError::Panicked)? };
        let payload = if in_short || origin == Origin::RemoteQuiet { Bytes::new() } else { wire.to_bytes() };
        let may_remove = beats.is_none() && origin != Origin::RemoteQuiet;
        let removes = if may_remove { removed_entries(&next, &change, now) } else { None };
        let to_note = (origin != Origin::RemoteQuiet && self.history_enabled()).then(|| match in_short {
            true => (MessageWay::Heartbeats, change.content()),
            false => (MessageWay::Broadcast, content.clone()),
        });
        let name = self.contents.lock().entries.name(key);
        let retires = self.digests.record_write(&name, &next.codec, &next.value, next.liveness.deleted);
        if beats.is_none() && self.config.node.is_some() {
            self.comparison.schedule_early(now.mono);
        }
        let beats = beats.unwrap_or_default();
        let entries = self.digests.len();
        beats.iter().for_each(|beat| self.digests.duplicates.record(*beat, entries));

        // Declared first, so that the old value's `Drop` (application code) runs after the lock is released.
        #[allow(clippy::needless_late_init, reason = "the place of a declaration decides when it is dropped")]
        let replaced;
        let mut state = self.contents.lock();
        state.last_version += 1;
        let version = state.last_version;
        next.version = version;
        let alive = !next.liveness.deleted;
        let annulus_only = self.is_annulus_only(&next.codec.route);
        if next.codec.goes_first() && !self.config.left_timeout.is_zero() {
            state.tombstones.name(&name, next.tombstones);
        }
        if let Some(journal) = &mut state.journal {
            journal.committed(now, &next.codec.route, origin);
        }
        let liveness = next.liveness;
        let slot = Slot::Open(Arc::new(next));
        let visible = slot.entry();
        replaced = state.put(&name, slot);
        let before = replaced.as_ref().map(|replaced| replaced.liveness().deleted);
        if origin != Origin::Local
            && let Some(change) = replaced.as_ref().and_then(|replaced| replaced.own_change_lost_to(liveness))
        {
            state.outputs.push_back(Output::Discarded {
                key: name.clone(),
                change,
                removed_at: liveness.delete_time(),
            });
        }
        if origin != Origin::RemoteQuiet {
            let local = origin == Origin::Local;
            let removes = removed_key(replaced.as_ref(), !alive, has_restarted).or_else(|| removes.clone());
            let key = name.clone();
            let broadcast =
                UserBroadcast { key, content, version, local, annulus_only, payload, beats, retires, removes };
            state.outputs.push_back(Output::Broadcast(broadcast));
        }
        match visible {
            Some(entry) if is_invisible => state.outputs.push_back(Output::Refreshed { key: name, entry }),
            None if before != Some(false) => {}
            entry => {
                state.outputs.push_back(Output::Changed { key: name, entry });
                self.stats.changed += 1;
            }
        }
        // An unsettled key has a sweep scheduled already.
        if replaced.as_ref().is_none_or(Slot::is_settled) {
            state.sweep_by(self.config.sweep_interval().map(|interval| now.mono + interval));
        }
        match before {
            Some(true) => self.stats.deleted_keys = self.stats.deleted_keys.saturating_sub(1),
            Some(false) => self.stats.keys = self.stats.keys.saturating_sub(1),
            None => {}
        }
        if alive {
            self.stats.keys += 1;
        } else {
            self.stats.deleted_keys += 1;
        }
        state.stats = self.stats;
        drop(state);
        if let Some((way, names)) = to_note {
            self.record(now, Direction::Sent, way, &wire, &names, version);
        }
        Ok(Committed { change, version, is_invisible })
    }

    /// Returns the largest size that this key's value may have without exceeding the store-wide limit. An existing
    /// value may always keep its current size, and rings are exempt from the limit.
    fn value_capacity(&mut self, now: Now, key: &str, codec: &KeyCodec, origin: Origin) -> Result<usize, CommitError> {
        if self.trusts_row {
            return Ok(usize::MAX);
        }
        let state = self.contents.lock();
        // A value that a node has accepted must still fit after the rings have grown.
        let extra = if origin != Origin::Local && codec.holds_values() { state.internal } else { Usage::default() };
        let known = state.entries.get(key).map(Slot::size_bound);
        let others = state.bytes.saturating_sub(known.unwrap_or_default() + extra.bytes);
        drop(state);

        let has_reserve = codec.is_apart();
        let max_keys = if has_reserve { self.config.max_keys_with_reserve() } else { self.config.max_keys };
        let max_bytes = if has_reserve { self.config.max_bytes_with_reserve() } else { self.config.max_bytes };
        if known.is_none()
            && !max_keys.saturating_add(extra.keys).checked_sub(1).is_some_and(|limit| self.limit_keys(now, limit))
        {
            let most = self.config.max_keys;
            return Err(CommitError::NoRoom(format!("the limit of {most} keys is reached, counting deleted keys")));
        }
        let room = max_bytes.saturating_sub(others).max(known.unwrap_or_default());
        Ok(if codec.goes_first() { usize::MAX } else { room })
    }
}
