//! Validation, admission and merging of pairs received from peers.
//!
//! Source: dskit de1ec7541c44, kv/memberlist/memberlist_client.go, `NotifyMsg`, `mergeValueForKey`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::combine::{self, Merged};
use super::order;
use super::write::CommitError;
use crate::clock::Now;
use crate::kv::admission::{Admitted, Known};
use crate::kv::cbor::earlier_releases::beside_earlier_releases;
use crate::kv::codec::{Codec, KeyCodec};
use crate::kv::gossip::state::Origin;
use crate::kv::gossip::state::history::Direction;
use crate::kv::gossip::state::liveness::Liveness;
use crate::kv::gossip::state::stored::{Stored, new_key};
use crate::kv::gossip::state::{FUTURE_REPORT_INTERVAL, LIMIT_REPORT_INTERVAL, REFUSED_REPORT_INTERVAL};
use crate::kv::gossip::{GossipStore, MessageWay, Output};
use crate::kv::pair::{ExtendedPair, MAX_VALUE_LEN, PairError};
use crate::kv::value::{Value, ValueError};
use crate::wire::message::UserBroadcast;

/// The admitted part of a peer's update to a key.
#[derive(Clone, Copy)]
pub(crate) struct Update<'a> {
    pub(crate) value: &'a Value,
    /// The received bytes, if the whole update was admitted.
    pub(crate) bytes: Option<&'a Bytes>,
    pub(crate) liveness: Liveness,
    /// The time before which the peer may have dropped tombstones.
    pub(crate) horizon: i64,
}

/// The reason why a peer's pair was rejected.
pub(crate) enum Rejection {
    /// The codec refused the value, or its type differs from the stored one.
    Value,
    /// Application code panicked.
    Panicked,
}

impl From<ValueError> for Rejection {
    fn from(error: ValueError) -> Self {
        match error {
            ValueError::Type(_) => Self::Value,
            ValueError::Panicked(_) => Self::Panicked,
        }
    }
}

impl GossipStore {
    /// Merges a pair from a peer. If application code panics, drops the pair and quarantines its key.
    pub(crate) fn merge_pair(
        &mut self,
        now: Now,
        pair: Result<ExtendedPair, PairError>,
        origin: Origin,
        way: MessageWay,
    ) {
        let Ok(pair) = pair else {
            self.stats.invalid_pair += 1;
            return;
        };
        let codecs = self.codecs.clone();
        let faults = codecs.faults();
        if faults.in_quarantine(&pair.key, now.mono) {
            self.stats.quarantined += 1;
            return;
        }
        let before = faults.of_key(&pair.key);
        let version = self.version_before(&pair.key);
        let taken = self.merge_valid_pair(now, &pair, origin);
        let names = if taken.is_ok() { self.names_in(&pair) } else { Vec::new() };
        self.record_received(now, way, &pair, &names, version);
        // Quarantine the key even if the panic did not prevent the merge, for example if it occurred while dropping the
        // old value. Such panics are likely to recur.
        if faults.of_key(&pair.key) != before {
            self.stats.panicked += 1;
            faults.quarantine(&pair.key, now.mono);
        } else if taken.is_err() {
            self.stats.invalid_value += 1;
        }
    }

    fn merge_valid_pair(&mut self, now: Now, pair: &ExtendedPair, origin: Origin) -> Result<(), Rejection> {
        let Some(codec) = self.codecs.key_codec_with_id(&pair.key, &pair.codec) else {
            self.stats.invalid_key += 1;
            if !pair.deleted && self.codecs.has_codec_id(&pair.codec) {
                self.contents.lock().unknown.record(now.mono, &pair.key, &pair.codec);
            }
            return Ok(());
        };
        let Ok(liveness) = Liveness::of(pair, &codec) else {
            self.stats.invalid_time += 1;
            return Ok(());
        };
        let is_kept_delete = liveness.deleted && self.keeps_delete(now.unix_secs(), &codec, liveness);
        if liveness.deleted && self.keeps_removals(&codec) {
            self.announce_horizon_after(liveness);
        }
        if !is_kept_delete && !self.check_timestamp(now, &pair.key, liveness) {
            return Ok(());
        }

        let mut stored = self.lookup_swept(now, &pair.key);
        let horizon = if self.has_horizon(&codec) { self.horizon_of(now, pair.added.horizon_secs) } else { 0 };
        if let Some(stored) = &mut stored {
            self.adopt_horizon(now, &pair.key, stored, horizon);
        }
        if stored.as_ref().is_some_and(|stored| stored.is_identical(pair, liveness)) {
            return Ok(());
        }

        let content = stored.as_ref().filter(|stored| !stored.is_old_delete()).map(|stored| &stored.value);
        let no_content = liveness.deleted && pair.added.no_content;
        let value = match content {
            Some(content) if no_content => content.clone(),
            None if stored.as_ref().is_some_and(|old_delete| old_delete.liveness >= liveness) => return Ok(()),
            None if no_content || liveness.expired(now, self.config.obsolete_timeout) => {
                if is_kept_delete {
                    self.keep_delete(now, &pair.key, codec, liveness);
                }
                return Ok(());
            }
            _ => decode(&*codec, &pair.value, content)?,
        };

        let kept = stored.as_ref().filter(|stored| stored.survives(stored.liveness.merge(liveness, &codec)));
        let current = kept.map_or_else(|| value.clone(), |stored| self.past_horizon(now, stored, &value, horizon));
        let Some(admitted) = self.admitted(now, &pair.key, &codec, current, liveness, kept)? else { return Ok(()) };
        let bytes = Some(&pair.value).filter(|_| admitted.is_same(&value) && !no_content);
        let update = Update { value: &admitted, bytes, liveness, horizon };
        self.merge_remote(now, &pair.key, codec, update, stored, origin)?;
        self.merge_old_tombstones(now, pair, liveness)
    }

    /// Checks the timestamp of a pair's creation or delete, and returns whether to merge the pair. Rejects only deletes
    /// that can have no effect on this node.
    fn check_timestamp(&mut self, now: Now, key: &str, liveness: Liveness) -> bool {
        let stored = self.contents.lock().entries.get(key).map(|stored| stored.liveness);
        if liveness.expired(now, self.config.obsolete_timeout) {
            // The delete is old enough to have expired on every node, and a peer that sends no timestamps may have
            // recreated the key since. So apply it only if the stored key is known to have been created before it. That
            // happens if the sender's clock is behind or the local clock is ahead.
            return stored.is_some_and(|stored| !stored.deleted && stored.millis > 0 && stored < liveness);
        }
        let Some(ahead) = liveness.ahead(now, self.config.max_clock_skew) else { return true };
        self.stats.dated_ahead += u64::from(stored.is_none_or(|stored| stored < liveness));
        self.report_ahead(now, key, ahead);
        // Reject a delete with a future timestamp if the key is unknown here. Its tombstone would be retained for as
        // long as the sender's clock is ahead.
        stored.is_some() || !liveness.deleted || liveness.secs() <= self.latest_time(now.unix_secs())
    }

    pub(crate) fn report_ahead(&self, now: Now, key: &str, ahead: Duration) {
        let mut state = self.contents.lock();
        if state
            .future_reported_at
            .is_none_or(|told| now.mono.saturating_duration_since(told) >= FUTURE_REPORT_INTERVAL)
        {
            state.future_reported_at = Some(now.mono);
            state.outputs.push_back(Output::DatedAhead { key: key.into(), ahead });
        }
    }

    /// Returns the part of a peer's value that may be merged, or `None` if nothing remains.
    pub(crate) fn admitted(
        &mut self,
        now: Now,
        key: &str,
        codec: &KeyCodec,
        value: Value,
        liveness: Liveness,
        stored: Option<&Stored>,
    ) -> Result<Option<Value>, Rejection> {
        if self.trusts_row {
            return Ok(Some(value));
        }
        let known = stored.map_or_else(Known::default, |stored| Known {
            value: Some(&stored.value),
            forgotten: stored.forgotten.as_ref(),
        });
        let admitted = codec.try_admit(value, known, now).map_err(|_| Rejection::Panicked)?;
        let Admitted { value, refused, ahead, reply } = admitted;
        if refused.is_empty() {
            return Ok(Some(value));
        }
        self.stats.entries_refused.add(refused);
        let reply = reply.and_then(|reply| Some((stored?.pair(key, &reply).ok()?, reply.content())));
        if let Some((pair, content)) = &reply {
            let version = self.contents.current_version(key);
            self.record(now, Direction::Sent, MessageWay::Broadcast, pair, content, version);
        }
        let mut state = self.contents.lock();
        let name: Arc<str> = key.into();
        if let Some((pair, content)) = reply {
            let version = state.last_version;
            let payload = pair.to_bytes();
            let annulus_only = self.is_annulus_only(codec);
            let broadcast = UserBroadcast {
                key: name.clone(),
                content,
                version,
                local: false,
                annulus_only,
                payload,
                beats: Vec::new(),
                retires: Vec::new(),
            };
            state.outputs.push_back(Output::Broadcast(broadcast));
        }
        state.refused.add(refused);
        let told = state.refused_reported_at.map(|told| now.mono.saturating_duration_since(told));
        if told.is_none_or(|ago| ago >= REFUSED_REPORT_INTERVAL) {
            state.refused_reported_at = Some(now.mono);
            let refused = std::mem::take(&mut state.refused);
            state.outputs.push_back(Output::Refused { key: name, refused, ahead });
        }
        Ok((liveness.deleted || !value.is_empty()).then_some(value))
    }

    /// Merges an admitted update, and then repeats the local changes that it has wrongly discarded.
    pub(crate) fn merge_remote(
        &mut self,
        now: Now,
        key: &str,
        codec: Arc<KeyCodec>,
        update: Update<'_>,
        mut stored: Option<Stored>,
        origin: Origin,
    ) -> Result<(), Rejection> {
        let sent = update.liveness;
        let latest = stored.as_ref().map_or(sent, |stored| stored.liveness.merge(sent, &codec));
        let is_settled = stored.as_ref().is_some_and(|stored| stored.liveness == latest) && !latest.splits(sent);
        if is_settled || !codec.holds_values() {
            return self.join_update(now, key, codec, update, stored, origin);
        }

        // Only one side can be split, because the other has brought the delete.
        let earlier = stored.clone();
        let mut split_copy = None;
        let mut value = update.value.clone();
        // The sender would reject a delete that has expired, so the two copies would never become equal.
        let has_expired = |delete: Liveness| {
            delete.expired(now, self.config.obsolete_timeout) && !self.keeps_delete(now.unix_secs(), &codec, delete)
        };
        if latest.splits(sent) && !earlier.as_ref().is_some_and(|earlier| has_expired(earlier.liveness)) {
            let Some(part) = order::after_delete(update.value, latest) else { return Ok(()) };
            split_copy = Some(sent);
            value = part;
        } else if let Some(old) = stored.as_mut().filter(|old| latest.splits(old.liveness)) {
            if let Some(part) = order::after_delete(&old.value, latest) {
                split_copy = Some(old.liveness);
                value = if latest.ignores(sent) { part } else { codec.join(&part, &value, now)?.value };
            }
            // The old content and its creation give way to the update.
            old.liveness = Liveness::default();
        }

        let update = match split_copy {
            Some(_) => Update { value: &value, bytes: None, liveness: latest, ..update },
            None => update,
        };
        self.join_update(now, key, codec, update, stored, origin)?;
        self.follow_liveness(now, key, earlier.as_ref());
        if let Some(copy) = split_copy {
            self.finish_delete(now, key, copy);
        }
        Ok(())
    }

    fn join_update(
        &mut self,
        now: Now,
        key: &str,
        codec: Arc<KeyCodec>,
        update: Update<'_>,
        stored: Option<Stored>,
        origin: Origin,
    ) -> Result<(), Rejection> {
        let Update { value: incoming, bytes, liveness, horizon } = update;
        let latest = stored.as_ref().map_or(liveness, |stored| stored.liveness.merge(liveness, &codec));
        let announced = if origin == Origin::Local { origin } else { Origin::Remote };
        let (next, merged, origin) = match stored {
            Some(mut stored) if stored.survives(latest) => {
                stored.codec = codec;
                let merged = match latest.ignores(liveness) {
                    true => None,
                    false => {
                        beside_earlier_releases(self.is_beside_earlier_version(), || stored.merged(incoming, now))?
                    }
                };
                let expired = self.expired_before(now, &stored);
                let merged = merged.and_then(|merged| merged.without_expired(Some(&stored.value), expired));
                let turned = latest != stored.liveness;
                stored.liveness = latest;
                let merged = match merged {
                    Some(merged) => merged,
                    None if turned => Merged::whole(stored.value.clone()),
                    None => return Ok(()),
                };
                self.follow_entry_removals(now, key, &stored, &merged.change);
                (stored, merged, announced)
            }
            discarded => {
                let origin = if discarded.is_some() { announced } else { origin };
                let mut next = match discarded {
                    Some(old) => Stored { codec, value: incoming.clone(), ..old.restarted(latest, now) },
                    None => new_key(codec, incoming.clone(), latest),
                };
                next.retained.horizon = horizon;
                let first = combine::first(&*next.codec, incoming, now)?
                    .and_then(|first| first.without_expired(None, self.expired_before(now, &next)));
                let merged = match first {
                    Some(merged) => merged,
                    // Store the key even without entries, because the deleted value or the removed entries may still
                    // arrive from another peer.
                    None if latest.deleted || latest.cutoff > 0 || self.keeps_removals(&next.codec) => {
                        Merged::whole(incoming.without_tombstones(None).0)
                    }
                    None => return Ok(()),
                };
                (next, merged, origin)
            }
        };
        let bytes = bytes.filter(|_| next.codec.is_all_of(&merged.change, incoming)).cloned();
        self.commit_remote(now, key, next, merged, bytes, origin)
    }

    /// Commits a peer's update, and reports it if it exceeds a limit.
    pub(crate) fn commit_remote(
        &mut self,
        now: Now,
        key: &str,
        next: Stored,
        merged: Merged,
        bytes: Option<Bytes>,
        origin: Origin,
    ) -> Result<(), Rejection> {
        match self.commit(now, key, next, merged, bytes, origin) {
            Ok(_) => {}
            Err(CommitError::Encode | CommitError::Unreadable(_)) => return Err(Rejection::Value),
            Err(CommitError::Panicked(_)) => return Err(Rejection::Panicked),
            Err(CommitError::TooLarge(size)) => {
                self.report_limit(
                    now,
                    key,
                    format!("the merged value would have {size} bytes, more than the limit of {MAX_VALUE_LEN}"),
                );
            }
            Err(CommitError::NoRoom(reason)) => self.report_limit(now, key, reason),
        }
        Ok(())
    }

    /// Counts and reports a valid update that was dropped because of a store limit.
    fn report_limit(&mut self, now: Now, key: &str, reason: String) {
        self.stats.dropped += 1;
        let mut state = self.contents.lock();
        if state.limit_reported_at.is_none_or(|told| now.mono.saturating_duration_since(told) >= LIMIT_REPORT_INTERVAL)
        {
            state.limit_reported_at = Some(now.mono);
            state.outputs.push_back(Output::NoRoom { key: key.into(), reason });
        }
    }
}

/// Decodes a value. Empty input is treated as the Snappy block of an empty message, as dskit's receivers do, although
/// dskit's protobuf codecs never produce empty output.
pub(crate) fn decode(codec: &dyn Codec, bytes: &[u8], stored: Option<&Value>) -> Result<Value, Rejection> {
    let decoded = match codec.decode_partly(bytes, stored) {
        Err(error) if bytes.is_empty() && error.panicked().is_none() => codec.decode(&[0]),
        decoded => decoded,
    };
    decoded.map_err(|error| if error.panicked().is_some() { Rejection::Panicked } else { Rejection::Value })
}
