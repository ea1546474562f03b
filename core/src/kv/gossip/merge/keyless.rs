//! Keyless tombstones: removals of entries whose key is missing or deleted, or was created after them.
//!
//! An earlier write of such an entry may still be on its way, or on the disk of a member that is down. The tombstones
//! are therefore saved, broadcast, repaired and confirmed like any change, although readers see no key. They move into
//! the key's content once [it is older than they are](super::row::join). Only last-writer-wins types have them.
//!
//! They travel in a field that other programs skip. While a member that would receive them does not announce support,
//! they are neither sent nor compared, and stay on the node that made the removal.

mod expiry;

use std::sync::Arc;

use super::decode::decode;
use super::outcome::{Outcome, Rejection};
use super::row::{self, Entries as _, Joined, Row};
use super::update::Update;
use crate::clock::Now;
use crate::kv::codec::KeyCodec;
use crate::kv::gossip::state::Origin;
use crate::kv::gossip::state::keyless::Keyless;
use crate::kv::gossip::state::liveness::Liveness;
use crate::kv::gossip::state::stored::{OwnChange, Stored, is_recent};
use crate::kv::gossip::{Contents, GossipStore, Output};
use crate::kv::pair::{ExtendedPair, MAX_VALUE_LEN};
use crate::kv::value::Value;

/// Is appended to a key's name in broadcasts of its keyless tombstones. The queue would otherwise let them supersede
/// the key's other broadcasts.
pub(crate) const QUEUE_SUFFIX: &str = "\0keyless";

impl GossipStore {
    /// Merges the keyless tombstones of a peer's pair, after the rest of it.
    pub(super) fn merge_keyless_of(
        &mut self,
        now: Now,
        pair: &ExtendedPair,
        codec: &Arc<KeyCodec>,
        origin: Origin,
    ) -> Result<Outcome, Rejection> {
        if pair.added.keyless_tombstones.is_empty() || !codec.holds_values() {
            return Ok(Outcome::Unchanged);
        }
        let sent = decode(&**codec, &pair.added.keyless_tombstones, None)?;
        let admission = self.admit(now, &pair.key, codec, sent, None, origin)?;
        let outcome = self.merge_keyless(now, &pair.key, codec, admission.value.tombstones(now), origin)?;
        Ok(outcome.max(admission.outcome))
    }

    /// Returns `true` if the key's row has the keyless tombstones of a peer's pair, or later changes in their place.
    /// The peer may still have tombstones that have expired here.
    pub(crate) fn holds_keyless_of(&self, now: Now, pair: &ExtendedPair) -> bool {
        if pair.added.keyless_tombstones.is_empty() {
            return true;
        }
        let Some(codec) = self.codecs.key_codec_with_id(&pair.key, &pair.codec) else { return false };
        let Ok(sent) = decode(&*codec, &pair.added.keyless_tombstones, None) else { return false };

        let stored = self.contents.lookup(&pair.key);
        let deleted_at = stored.as_ref().map_or(0, |stored| stored.liveness.delete_time());
        let kept_from = self.retention().keyless_kept_from(now);
        let Some(needed) = sent.stamped(|stamp| stamp > deleted_at && stamp >= kept_from) else {
            return false;
        };
        let content = stored.filter(|stored| !stored.liveness.deleted).map(|stored| stored.whole().clone());
        let mut held = content.into_iter().chain(self.contents.keyless(&pair.key).map(|keyless| keyless.tombstones));
        let missing = held.try_fold(needed, |missing, held| missing.minus(&held, now));
        missing.is_none_or(|missing| missing.is_empty())
    }

    /// Applies or drops a key's keyless tombstones after its liveness has changed without a join of rows.
    pub(super) fn settle_keyless(&mut self, now: Now, key: &str) {
        if let Some(keyless) = self.contents.keyless(key) {
            let _ = self.merge_keyless(now, key, &keyless.codec, None, Origin::PEER);
        }
    }

    /// Adds tombstones to a key's row, whether or not the key exists.
    pub(super) fn merge_keyless(
        &mut self,
        now: Now,
        key: &str,
        codec: &Arc<KeyCodec>,
        tombstones: Option<Value>,
        origin: Origin,
    ) -> Result<Outcome, Rejection> {
        let stored = self.contents.lookup(key);
        let sent = Row { liveness: Liveness::default(), content: None, keyless: tombstones };
        let joined = row::join(&self.contents.row(key, stored.as_ref()), &sent, codec, now)?;
        let version = self.contents.current_version(key);
        let mut outcome = Outcome::Unchanged;
        if let Some(value) = &joined.added {
            let update = Update { value, bytes: None, liveness: joined.liveness, horizon: 0 };
            outcome = self.join_update(now, key, codec.clone(), update, stored, origin)?;
        }
        self.keep_joined(now, key, codec, &joined, version, origin);
        Ok(outcome)
    }

    /// Stores the keyless tombstones of a join whose content was just merged into `version` of the key.
    pub(super) fn keep_joined(
        &mut self,
        now: Now,
        key: &str,
        codec: &Arc<KeyCodec>,
        joined: &Joined<Value>,
        version: u64,
        origin: Origin,
    ) {
        let earlier = self.contents.keyless(key);
        let own_at = if origin.is_local { Some(now.mono) } else { earlier.as_ref().and_then(|one| one.own_at) };
        let is_own = own_at.is_some_and(|at| is_recent(at, now));

        // Tombstones that the key could not take, for example because of a limit, stay keyless.
        let refused = joined.applied.as_ref().and_then(|applied| match self.contents.lookup(key) {
            Some(stored) => applied.minus(stored.whole(), now),
            None => Some(applied.clone()),
        });
        if let Some(applied) = joined.applied.as_ref().filter(|_| refused.is_none()) {
            if is_own {
                self.adopt_as_own(now, key, applied);
            }
            if is_own || self.contents.current_version(key) != version {
                self.contents.lock().outputs.push_back(Output::Amended { key: key.into(), change: applied.clone() });
            }
        }

        let tombstones = match (&joined.keyless, refused) {
            (Some(keyless), Some(refused)) => keyless.joined(&refused, now).ok(),
            (keyless, refused) => keyless.clone().or(refused),
        };
        let next = tombstones.and_then(|tombstones| self.retention().retained_keyless(now, key, codec, &tombstones));
        let next = next.map(|next| Keyless { own_at, ..next });
        if earlier.is_none() && next.is_none() {
            return;
        }

        let name: Arc<str> = key.into();
        let news = next.as_ref().and_then(|next| match &earlier {
            Some(earlier) => next.tombstones.minus(&earlier.tombstones, now),
            None => Some(next.tombstones.clone()),
        });
        self.set_keyless(now, &name, next);
        self.fit_keyless(now);
        let Some(news) = news.filter(|_| self.contents.keyless(key).is_some()) else { return };
        if let Some(journal) = &mut self.contents.lock().journal {
            journal.committed(now, &codec.route, origin);
        }
        if !origin.is_quiet {
            self.sender().broadcast_keyless(key, &news, origin.is_local);
        }
    }

    /// Makes this node's tombstones a part of its changes to the key, so that their confirmation asks for the key.
    fn adopt_as_own(&mut self, now: Now, key: &str, applied: &Value) {
        let Some(mut stored) = self.contents.lookup(key) else { return };
        self.contents.lock().fates.entry(key.into()).or_default().repeated = stored.version;
        stored.own = Some(OwnChange::with(stored.own, applied, &stored.codec, now));
        self.put_back(key, stored);
    }

    fn set_keyless(&mut self, now: Now, key: &Arc<str>, next: Option<Keyless>) {
        let encoded = next.as_ref().map(|next| next.encoded.clone());
        let route = next.as_ref().map(|next| next.codec.route.clone());
        let earlier = self.contents.lock().keyless.set(key, next);
        if earlier.as_ref().map(|earlier| &earlier.encoded) == encoded.as_ref() {
            return;
        }

        self.digests.mark_changed(key);
        self.repair().compare_soon(now.mono);
        let route = route.or_else(|| earlier.as_ref().map(|earlier| earlier.codec.route.clone()));
        let mut state = self.contents.lock();
        state.sweep_by(self.config.sweep_interval().map(|interval| now.mono + interval));
        if let Some((journal, route)) = state.journal.as_mut().zip(route) {
            journal.add(key, &route);
        }
    }
}

impl Contents {
    pub(crate) fn keyless(&self, key: &str) -> Option<Keyless> {
        self.lock().keyless.get(key).cloned()
    }

    pub(super) fn row(&self, key: &str, stored: Option<&Stored>) -> Row<Value> {
        Row {
            liveness: stored.map(|stored| stored.liveness).unwrap_or_default(),
            content: stored.filter(|stored| !stored.liveness.deleted).map(|stored| stored.value.clone()),
            keyless: self.keyless(key).map(|keyless| keyless.tombstones),
        }
    }
}

/// Returns a key's `pair` with its keyless tombstones, or only those if the node does not know the key.
pub(crate) fn with_keyless(key: &str, pair: Option<ExtendedPair>, keyless: Option<Keyless>) -> Option<ExtendedPair> {
    let Some(keyless) = keyless else { return pair };
    let Some(mut pair) = pair else { return Some(keyless.pair(key)) };
    if pair.size() + keyless.encoded.len() <= MAX_VALUE_LEN {
        pair.added.keyless_tombstones = keyless.encoded;
    }
    Some(pair)
}
