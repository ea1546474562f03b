//! Validates and merges the pairs that come from peers or from the disk.
//!
//! Source: dskit de1ec7541c44, kv/memberlist/memberlist_client.go, `NotifyMsg`, `mergeValueForKey`.

use std::sync::Arc;
use std::time::Duration;

use super::decode::decode;
use super::outcome::{Outcome, Rejection, Source};
use super::update::Update;
use crate::clock::Now;
use crate::kv::codec::KeyCodec;
use crate::kv::gossip::state::liveness::Liveness;
use crate::kv::gossip::state::slot::Slot;
use crate::kv::gossip::state::stored::Stored;
use crate::kv::gossip::state::{FUTURE_REPORT_INTERVAL, Origin};
use crate::kv::gossip::{Contents, GossipStore, Output};
use crate::kv::pair::ExtendedPair;

impl Contents {
    pub(crate) fn report_ahead(&self, now: Now, key: &str, ahead: Duration) {
        let mut state = self.lock();
        if state
            .future_reported_at
            .is_none_or(|told| now.mono.saturating_duration_since(told) >= FUTURE_REPORT_INTERVAL)
        {
            state.future_reported_at = Some(now.mono);
            state.outputs.push_back(Output::DatedAhead { key: key.into(), ahead });
        }
    }
}

impl GossipStore {
    /// Merges a pair, and counts a rejection. `None` stands for bytes that are not a pair.
    pub(crate) fn merge_pair(
        &mut self,
        now: Now,
        pair: Option<&ExtendedPair>,
        source: Source,
    ) -> Result<Outcome, Rejection> {
        let result = pair.ok_or(Rejection::Malformed).and_then(|pair| self.merge_guarded(now, pair, source));
        result.inspect_err(|rejection| rejection.count(&mut self.stats))
    }

    /// Merges a pair, and quarantines its key if application code panics.
    fn merge_guarded(&mut self, now: Now, pair: &ExtendedPair, source: Source) -> Result<Outcome, Rejection> {
        if self.codecs.faults().in_quarantine(&pair.key, now.mono) {
            return Err(Rejection::Quarantined);
        }
        let faults = self.codecs.faults().of_key(&pair.key);
        let version = self.recorder().version_before(&pair.key);
        let result = self.merge_row(now, pair, source.origin());
        let names = if result.is_ok() { self.recorder().names_in(pair) } else { Vec::new() };
        self.recorder().record_received(now, source.way(), pair, &names, version);

        // Quarantine the key even if the panic did not prevent the merge, for example if it occurred while dropping the
        // old value. Such panics are likely to recur.
        if self.codecs.faults().of_key(&pair.key) != faults {
            self.codecs.faults().quarantine(&pair.key, now.mono);
            return Err(Rejection::Panicked);
        }
        result
    }

    /// Merges the key in a pair, and then its keyless tombstones.
    fn merge_row(&mut self, now: Now, pair: &ExtendedPair, origin: Origin) -> Result<Outcome, Rejection> {
        let Some(codec) = self.codecs.key_codec_with_id(&pair.key, &pair.codec) else {
            if !pair.deleted {
                self.record_unknown(now, &pair.key, &pair.codec);
            }
            return Err(Rejection::Key);
        };
        let is_only_keyless = pair.is_absent() && !pair.added.keyless_tombstones.is_empty();
        let of_key =
            if is_only_keyless { Outcome::Unchanged } else { self.merge_key(now, pair, codec.clone(), origin)? };
        Ok(of_key.max(self.merge_keyless_of(now, pair, &codec, origin)?))
    }

    /// Records a peer's live key that has no codec here, or another one.
    pub(crate) fn record_unknown(&self, now: Now, key: &str, codec: &str) {
        if self.codecs.has_codec_id(codec) {
            self.contents.lock().unknown.record(now.mono, key, codec);
        }
    }

    /// Merges a pair's liveness, content and old tombstones.
    fn merge_key(
        &mut self,
        now: Now,
        pair: &ExtendedPair,
        codec: Arc<KeyCodec>,
        origin: Origin,
    ) -> Result<Outcome, Rejection> {
        let liveness = Liveness::of(pair, &codec).map_err(|_| Rejection::Time)?;
        let is_kept_delete = liveness.deleted && self.retention().keeps_delete(now.unix_secs(), &codec, liveness);
        if liveness.deleted && self.retention().keeps_removals(&codec) {
            self.retention().announce_horizon_after(liveness);
        }
        if !is_kept_delete && !self.check_timestamp(now, &pair.key, liveness) {
            return Ok(Outcome::Unchanged);
        }

        let mut stored = self.lookup_swept(now, &pair.key);
        let horizon = if self.retention().has_horizon(&codec) {
            self.retention().horizon_of(now, pair.added.horizon_secs)
        } else {
            0
        };
        let is_bulk_arrival = stored.is_none() && origin.is_quiet;
        if is_bulk_arrival && self.commit_packed(now, pair, &codec, liveness, horizon, origin)? {
            return Ok(Outcome::Changed);
        }

        let order = horizon.cmp(&stored.as_ref().map_or(0, |stored| stored.retained.horizon));
        if let Some(stored) = &mut stored {
            self.adopt_horizon(now, &pair.key, stored, horizon);
        }
        if stored.as_ref().is_some_and(|stored| stored.is_identical(pair, liveness)) {
            return Ok(Outcome::Unchanged);
        }

        let content = stored.as_ref().filter(|stored| !stored.is_old_delete()).map(|stored| &stored.value);
        let no_content = liveness.deleted && pair.added.no_content;
        // A live copy may have tombstones that follow a recent delete.
        let is_outdated =
            |delete: &Stored| delete.liveness >= liveness && (liveness.deleted || !delete.is_recent_delete());
        let value = match content {
            Some(content) if no_content => content.clone(),
            None if stored.as_ref().is_some_and(is_outdated) => return Ok(Outcome::Unchanged),
            None if no_content || liveness.expired(now, self.config.obsolete_timeout) => {
                if !is_kept_delete {
                    return Ok(Outcome::Unchanged);
                }
                let outcome = self.keep_delete(now, &pair.key, codec, liveness, origin);
                self.settle_keyless(now, &pair.key);
                return Ok(outcome);
            }
            _ => decode(&*codec, &pair.value, content)?,
        };

        let kept = stored.as_ref().filter(|stored| stored.survives(stored.liveness.merge(liveness, &codec)));
        let current = match kept {
            Some(stored) => self.retention().with_recreated(
                now,
                stored,
                self.retention().past_horizon(now, stored, &value, horizon),
                order,
            ),
            None => value.clone(),
        };
        let admission = self.admit(now, &pair.key, &codec, current, kept, origin)?;
        if admission.refuses_all() && !liveness.deleted {
            return Ok(admission.outcome);
        }
        let bytes = (admission.value.is_same(&value) && !no_content).then_some(&pair.value);
        let update = Update { value: &admission.value, bytes, liveness, horizon };
        let of_value = self.merge_remote(now, &pair.key, codec, update, stored, origin)?;
        let of_tombstones = self.merge_old_tombstones(now, pair, liveness, origin)?;
        if is_bulk_arrival {
            self.pack_early(&pair.key);
        }
        Ok(admission.outcome.max(of_value).max(of_tombstones))
    }

    /// Checks the timestamp of a pair's creation or delete, and returns whether to merge the pair. Rejects only deletes
    /// that can have no effect on this node.
    fn check_timestamp(&mut self, now: Now, key: &str, liveness: Liveness) -> bool {
        let stored = || self.contents.lock().entries.get(key).map(Slot::liveness);
        if liveness.expired(now, self.config.obsolete_timeout) {
            // The delete is old enough to have expired on every node, and a peer that sends no timestamps may have
            // recreated the key since. So apply it only if the stored key is known to have been created before it. That
            // happens if the sender's clock is behind or the local clock is ahead.
            return stored().is_some_and(|stored| !stored.deleted && stored.millis > 0 && stored < liveness);
        }
        let Some(ahead) = liveness.ahead(now, self.config.max_clock_skew) else { return true };
        let stored = stored();
        self.stats.dated_ahead += u64::from(stored.is_none_or(|stored| stored < liveness));
        self.contents.report_ahead(now, key, ahead);
        // Reject a delete with a future timestamp if the key is unknown here. Its tombstone would be retained for as
        // long as the sender's clock is ahead.
        stored.is_some() || !liveness.deleted || liveness.secs() <= self.retention().latest_time(now.unix_secs())
    }
}
