//! Validation and admission of pairs received from peers.
//!
//! Source: dskit de1ec7541c44, kv/memberlist/memberlist_client.go, `NotifyMsg`, `mergeValueForKey`.

use std::sync::Arc;
use std::time::Duration;

use super::update::{Rejection, Update};
use crate::clock::Now;
use crate::kv::admission::{Admitted, Known};
use crate::kv::codec::{Codec, KeyCodec};
use crate::kv::gossip::state::Origin;
use crate::kv::gossip::state::history::Direction;
use crate::kv::gossip::state::liveness::Liveness;
use crate::kv::gossip::state::slot::Slot;
use crate::kv::gossip::state::stored::Stored;
use crate::kv::gossip::state::{FUTURE_REPORT_INTERVAL, REFUSED_REPORT_INTERVAL};
use crate::kv::gossip::{GossipStore, MessageWay, Output};
use crate::kv::pair::{ExtendedPair, PairError};
use crate::kv::value::Value;
use crate::wire::message::UserBroadcast;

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
        let is_only_keyless = pair.is_absent() && !pair.added.keyless_tombstones.is_empty();
        if !is_only_keyless {
            self.merge_key(now, pair, codec.clone(), origin)?;
        }
        self.merge_keyless_of(now, pair, &codec, origin)
    }

    /// Merges a pair's liveness, content and old tombstones.
    fn merge_key(
        &mut self,
        now: Now,
        pair: &ExtendedPair,
        codec: Arc<KeyCodec>,
        origin: Origin,
    ) -> Result<(), Rejection> {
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
        let order = horizon.cmp(&stored.as_ref().map_or(0, |stored| stored.retained.horizon));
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
                    self.settle_keyless(now, &pair.key);
                }
                return Ok(());
            }
            _ => decode(&*codec, &pair.value, content)?,
        };

        let kept = stored.as_ref().filter(|stored| stored.survives(stored.liveness.merge(liveness, &codec)));
        let current = match kept {
            Some(stored) => self.with_recreated(now, stored, self.past_horizon(now, stored, &value, horizon), order),
            None => value.clone(),
        };
        let Some(admitted) = self.admitted(now, &pair.key, &codec, current, liveness, kept)? else { return Ok(()) };
        let bytes = Some(&pair.value).filter(|_| admitted.is_same(&value) && !no_content);
        let update = Update { value: &admitted, bytes, liveness, horizon };
        let is_bulk_arrival = stored.is_none() && origin == Origin::RemoteQuiet;
        self.merge_remote(now, &pair.key, codec, update, stored, origin)?;
        self.merge_old_tombstones(now, pair, liveness)?;
        if is_bulk_arrival {
            self.pack_early(&pair.key);
        }
        Ok(())
    }

    /// Checks the timestamp of a pair's creation or delete, and returns whether to merge the pair. Rejects only deletes
    /// that can have no effect on this node.
    fn check_timestamp(&mut self, now: Now, key: &str, liveness: Liveness) -> bool {
        let stored = self.contents.lock().entries.get(key).map(Slot::liveness);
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
            let annulus_only = self.is_annulus_only(&codec.route);
            let broadcast = UserBroadcast {
                key: name.clone(),
                content,
                version,
                local: false,
                annulus_only,
                payload,
                beats: Vec::new(),
                retires: Vec::new(),
                removes: None,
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
