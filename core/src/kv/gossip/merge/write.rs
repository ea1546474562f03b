//! Local writes, and the commit step that all changes go through.

use std::sync::Arc;

use bytes::Bytes;

use super::combine::{self, Merged};
use crate::clock::Now;
use crate::kv::codec::{Codec, CodecError, Codecs, KeyCodec};
use crate::kv::gossip::state::Origin;
use crate::kv::gossip::state::history::Direction;
use crate::kv::gossip::state::liveness::Liveness;
use crate::kv::gossip::state::stored::{OWN_CHANGE_LIFETIME, OwnChange, Stored, new_key};
use crate::kv::gossip::{GossipStore, MessageWay, Output};
use crate::kv::pair::{MAX_VALUE_LEN, check_key};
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

impl GossipStore {
    /// Performs a local write. `combine` merges the value into an existing key.
    pub(crate) fn write(
        &mut self,
        now: Now,
        key: &str,
        codec: Arc<KeyCodec>,
        stored: Option<Stored>,
        incoming: &Value,
        combine: combine::Combine,
    ) -> Result<CasOutcome, StoreError> {
        let rules = codec.clone();
        let mut next = match &stored {
            Some(stored) => Stored { codec, ..stored.clone() },
            None => new_key(codec, incoming.clone(), Liveness::default()),
        };
        let merged = match &stored {
            None => {
                // Timestamp the creation, so that an in-flight delete of an earlier key of this name cannot remove it.
                next.liveness = Liveness::purged(self.contents.lock().purged_ahead).created(now);
                combine::first(&*rules, incoming, now)
            }
            Some(stored) if stored.liveness.deleted => {
                next.liveness = stored.liveness.created(now).merge(stored.liveness, &*rules);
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
        let Some(merged) = merged else { return Ok(CasOutcome::Unchanged) };
        let delta = merged.change.clone();
        let version =
            self.commit(now, key, next, merged, None, Origin::Local).map_err(|error| self.failure(key, &error))?;
        Ok(CasOutcome::Written { delta, version })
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
    ) -> Result<u64, CommitError> {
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
        let room = self.value_capacity(now, key, &next.codec)?;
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
            next.own = Some(own_change(next.own, &change, now));
        }
        next.value = value;
        next.encoded = None;
        next.settled = false;
        next.deleted_since = next.liveness.deleted.then(|| next.deleted_since.unwrap_or(now.mono));
        // Fail the commit if the entry names are unavailable. Without them, the broadcast queue could replace this
        // broadcast with a newer one that lacks its entries.
        let content = if in_short { Vec::new() } else { change.try_content().map_err(CommitError::Panicked)? };
        let payload = if in_short { Bytes::new() } else { wire.to_bytes() };
        let to_note = (origin != Origin::RemoteQuiet && self.history_enabled()).then(|| match in_short {
            true => (MessageWay::Heartbeats, change.content()),
            false => (MessageWay::Broadcast, content.clone()),
        });
        let retires = self.digests.record_write(key, &next.codec, &next.value, next.liveness.deleted);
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
        let before = state.entries.get(key).map(|stored| stored.liveness.deleted);
        state.last_version += 1;
        let version = state.last_version;
        next.version = version;
        let name: Arc<str> = state.entries.get_key_value(key).map_or_else(|| key.into(), |(name, _)| name.clone());
        let alive = !next.liveness.deleted;
        let visible = next.entry();
        let annulus_only = self.is_annulus_only(&next.codec);
        if next.codec.goes_first() && !self.config.left_timeout.is_zero() {
            state.tombstones.name(&name, next.tombstones);
        }
        if let Some(journal) = &mut state.journal {
            journal.committed(now, &next.codec, origin);
        }
        let liveness = next.liveness;
        replaced = state.put(name.clone(), next);
        if origin != Origin::Local
            && let Some(change) = replaced.as_ref().and_then(|replaced| replaced.own_change_lost_to(liveness))
        {
            state.outputs.push_back(Output::Discarded { key: name.clone(), change });
        }
        if origin != Origin::RemoteQuiet {
            let local = origin == Origin::Local;
            let broadcast =
                UserBroadcast { key: name.clone(), content, version, local, annulus_only, payload, beats, retires };
            state.outputs.push_back(Output::Broadcast(broadcast));
        }
        if alive || before == Some(false) {
            state.outputs.push_back(Output::Changed { key: name, entry: visible });
            self.stats.changed += 1;
        }
        // An unsettled key has a sweep scheduled already.
        if replaced.as_ref().is_none_or(|replaced| replaced.settled) {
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
        Ok(version)
    }

    /// Returns the largest size that this key's value may have without exceeding the store-wide limit. An existing
    /// value may always keep its current size, and rings are exempt from the limit.
    fn value_capacity(&mut self, now: Now, key: &str, codec: &KeyCodec) -> Result<usize, CommitError> {
        let state = self.contents.lock();
        let known = state.entries.get(key).map(|stored| stored.size_bound);
        let others = state.bytes.saturating_sub(known.unwrap_or_default());
        drop(state);

        let has_reserve = codec.is_apart();
        let max_keys = if has_reserve { self.config.max_keys_with_reserve() } else { self.config.max_keys };
        let max_bytes = if has_reserve { self.config.max_bytes_with_reserve() } else { self.config.max_bytes };
        if known.is_none() && !max_keys.checked_sub(1).is_some_and(|limit| self.limit_keys(now, limit)) {
            let most = self.config.max_keys;
            return Err(CommitError::NoRoom(format!("the limit of {most} keys is reached, counting deleted keys")));
        }
        let room = max_bytes.saturating_sub(others).max(known.unwrap_or_default());
        Ok(if codec.goes_first() { usize::MAX } else { room })
    }
}

/// Returns an empty entry for an unknown key, or `None` if the key is invalid or has no codec with an empty value.
pub(crate) fn empty_entry(codecs: &Codecs, key: &str) -> Option<Stored> {
    check_key(key).ok()?;
    let codec = codecs.of_key(key)?;
    let value = codec.empty()?;
    Some(new_key(codec, value, Liveness::default()))
}

/// Merges `change` into `known`, this node's recent changes to the key. Discards `known` if it is older than
/// `OWN_CHANGE_LIFETIME`.
fn own_change(known: Option<OwnChange>, change: &Value, now: Now) -> OwnChange {
    let recent = known.filter(|own| now.mono.saturating_duration_since(own.last) <= OWN_CHANGE_LIFETIME);
    let change =
        recent.and_then(|own| own.change.join(change, now).ok()).map_or_else(|| change.clone(), |own| own.value);
    OwnChange { change, last: now.mono }
}
