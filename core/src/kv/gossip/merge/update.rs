//! Merges the admitted part of a peer's update into a key.

use std::sync::Arc;

use bytes::Bytes;

use super::combine::{self, Merged};
use super::commit::CommitError;
use super::outcome::{Limit, Outcome, Rejection};
use super::row::{self, Row};
use crate::clock::Now;
use crate::kv::codec::{Codec as _, KeyCodec};
use crate::kv::gossip::state::liveness::Liveness;
use crate::kv::gossip::state::stored::{Stored, new_key};
use crate::kv::gossip::state::{LIMIT_REPORT_INTERVAL, Origin};
use crate::kv::gossip::{GossipStore, Output};
use crate::kv::value::Value;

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

impl GossipStore {
    /// Merges an admitted update, and then repeats the local changes that it has wrongly discarded.
    pub(crate) fn merge_remote(
        &mut self,
        now: Now,
        key: &str,
        codec: Arc<KeyCodec>,
        update: Update<'_>,
        stored: Option<Stored>,
        origin: Origin,
    ) -> Result<Outcome, Rejection> {
        // Nearly every update is of a new key, or agrees with the stored one on its creation.
        let is_settled = || match &stored {
            Some(stored) => stored.liveness == update.liveness,
            None => self.contents.lock().keyless.get(key).is_none(),
        };
        if !codec.holds_values() || is_settled() {
            return self.join_update(now, key, codec, update, stored, origin);
        }

        let local = self.contents.row(key, stored.as_ref());
        let content = (!update.liveness.deleted).then(|| update.value.clone());
        let mut sent = Row { liveness: update.liveness, content, keyless: None };
        let latest = local.liveness.merge(sent.liveness, &codec);
        // The sender would reject a delete that has expired, so the two copies would never become equal.
        if latest.splits(sent.liveness) && self.retention().is_forgotten(now, &codec, local.liveness) {
            sent.liveness = latest;
        }
        let split_copy = [sent.liveness, local.liveness].into_iter().find(|copy| latest.splits(*copy));
        let joined = row::join(&local, &sent, &codec, now)?;
        self.contents.lock().crossings += u64::from(joined.discards_later);

        let mut next = stored.clone();
        let loses_content = local.content.is_some() && !joined.keeps_local && !latest.deleted;
        if let Some(old) = next.as_mut().filter(|_| loses_content) {
            // The old content and its creation give way to the update.
            old.liveness = Liveness::default();
        }
        let update = match &joined.added {
            Some(added) => {
                let bytes = update.bytes.filter(|_| added.is_same(update.value));
                Update { value: added, bytes, liveness: joined.liveness, ..update }
            }
            None if latest.splits(sent.liveness) => return Ok(Outcome::Unchanged),
            // A deleted key still collects content if members that merge old content need it.
            None => update,
        };
        let outcome = self.join_update(now, key, codec.clone(), update, next, origin)?;
        let version = stored.as_ref().map_or(0, |stored| stored.version);
        self.keep_joined(now, key, &codec, &joined, version, origin);
        if let Some(earlier) = stored.as_ref().filter(|earlier| !earlier.liveness.deleted) {
            self.follow_delete(now, key, earlier);
        }
        if let Some(copy) = split_copy.filter(|_| joined.liveness == latest) {
            self.finish_delete(now, key, copy);
        }
        Ok(outcome)
    }

    /// Merges an update into the content that survives it.
    pub(super) fn join_update(
        &mut self,
        now: Now,
        key: &str,
        codec: Arc<KeyCodec>,
        update: Update<'_>,
        stored: Option<Stored>,
        origin: Origin,
    ) -> Result<Outcome, Rejection> {
        let Update { value: incoming, bytes, liveness, horizon } = update;
        let latest = stored.as_ref().map_or(liveness, |stored| stored.liveness.merge(liveness, &codec));
        if let Some(deleted) = stored.as_ref().filter(|stored| latest.deleted && stored.liveness == latest)
            && self.drops_content(now, &codec, latest)
        {
            // The sender has missed the delete.
            if !liveness.deleted && !origin.is_quiet {
                self.sender().broadcast_part(now, key.into(), deleted, &deleted.value, deleted.version, false);
            }
            return Ok(Outcome::Unchanged);
        }

        let announced = Origin { is_quiet: false, ..origin };
        let (next, merged, origin) = match stored {
            Some(mut stored) if stored.survives(latest) => {
                stored.codec = codec;
                let merged = match latest.ignores(liveness) {
                    true => None,
                    false => stored.merged(incoming, now)?,
                };
                let expired = self.retention().expired_before(now, &stored);
                let merged = merged.and_then(|merged| merged.without_expired(Some(&stored.value), expired));
                let turned = latest != stored.liveness;
                stored.liveness = latest;
                let merged = match merged {
                    Some(merged) => merged,
                    None if turned => Merged::whole(stored.value.clone()),
                    None => return Ok(Outcome::Unchanged),
                };
                self.contents.follow_entry_removals(now, key, &stored, &merged.change);
                self.contents.report_removed_writes(now, key, &stored, &merged.change);
                (stored, merged, announced)
            }
            discarded => {
                let origin = if discarded.is_some() { announced } else { origin };
                let mut next = match discarded {
                    Some(old) => Stored { codec, value: incoming.clone(), ..old.restarted(latest, now) },
                    None => new_key(codec, incoming.clone(), latest),
                };
                self.retention().restore_cutoff(now, key, &mut next);
                next.retained.horizon = horizon;
                let first = combine::first(&*next.codec, incoming, now)?
                    .and_then(|first| first.without_expired(None, self.retention().expired_before(now, &next)));
                let merged = match first {
                    Some(merged) => merged,
                    // Store the key even without entries, because the deleted value or the removed entries may still
                    // arrive from another peer.
                    None if latest.deleted || latest.cutoff > 0 || self.retention().keeps_removals(&next.codec) => {
                        Merged::whole(incoming.without_tombstones(None).0)
                    }
                    None => return Ok(Outcome::Unchanged),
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
    ) -> Result<Outcome, Rejection> {
        match self.commit(now, key, next, merged, bytes, origin) {
            Ok(_) => Ok(Outcome::Changed),
            Err(CommitError::Encode | CommitError::Unreadable(_)) => Err(Rejection::Value),
            Err(CommitError::Panicked(_)) => Err(Rejection::Panicked),
            Err(CommitError::Exceeds(limit)) => {
                self.report_limit(now, key, limit);
                Ok(Outcome::Exceeds(limit))
            }
        }
    }

    /// Counts and reports a valid update that was dropped because of a store limit.
    fn report_limit(&mut self, now: Now, key: &str, limit: Limit) {
        self.stats.dropped += 1;
        let mut state = self.contents.lock();
        if state.limit_reported_at.is_none_or(|told| now.mono.saturating_duration_since(told) >= LIMIT_REPORT_INTERVAL)
        {
            state.limit_reported_at = Some(now.mono);
            state.outputs.push_back(Output::NoRoom { key: key.into(), reason: limit.reason(&self.config) });
        }
    }
}
