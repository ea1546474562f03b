//! Full state exchange (push/pull). Incoming state is merged pair by pair, and outgoing encodings are cached.

use std::ops::Bound;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::Sender;
use crate::clock::Now;
use crate::kv::codec::Route;
use crate::kv::gossip::merge::keyless::with_keyless;
use crate::kv::gossip::merge::outcome::{Outcome, Rejection, Source};
use crate::kv::gossip::state::slot::Slot;
use crate::kv::gossip::state::stored::Stored;
use crate::kv::gossip::{Contents, GossipStore};
use crate::kv::pair::{ExtendedPair, STATE_FRAME, StatePairs, append_state, read_state};

/// The unmerged remainder of a peer's state. See [`GossipStore::begin_state`].
#[derive(Debug)]
pub struct IncomingState {
    pairs: StatePairs,
    source: Source,
}

impl IncomingState {
    /// Returns `true` if the state was received as part of a join or a transfer.
    #[must_use]
    pub fn is_join(&self) -> bool {
        self.source != Source::PushPull
    }
}

impl Contents {
    fn wanted_keys(&self, is_wanted: impl Fn(&Route) -> bool) -> Vec<Arc<str>> {
        let state = self.lock();
        let known = state.entries.iter().map(|(key, slot)| (key, slot.route()));
        let unknown = state.keyless.iter().filter(|(key, _)| state.entries.get(key).is_none());
        let routes = known.chain(unknown.map(|(key, keyless)| (key, &keyless.codec.route)));
        routes.filter(|(_, route)| is_wanted(route)).map(|(key, _)| key.clone()).collect()
    }

    /// Returns a key with its encoding, which stays cached.
    pub(crate) fn encoded_slot(&self, key: &str) -> Option<Slot> {
        self.with_encoding(self.slot(key)?)
    }
}

impl GossipStore {
    /// Starts merging a peer's state. Unlike [`Input::RemoteState`](crate::kv::gossip::Input::RemoteState), this lets
    /// the caller merge one pair at a time with [`GossipStore::merge_next`], so that a large state does not block it.
    pub fn begin_state(&mut self, bytes: Bytes, join: bool) -> IncomingState {
        self.stats.states += 1;
        self.stats.state_bytes += bytes.len() as u64;
        let source = if join { Source::Join } else { Source::PushPull };
        IncomingState { pairs: read_state(bytes, self.config.max_keys_with_reserve()), source }
    }

    /// Like [`GossipStore::begin_state`], for the pairs of a [transfer](crate::kv::gossip::transfer). New keys are not
    /// broadcast.
    #[must_use]
    pub const fn begin_page(pairs: Bytes) -> IncomingState {
        // Keys beyond `max_keys` are read too, so that they are reported as dropped.
        IncomingState { pairs: read_state(pairs, usize::MAX), source: Source::Page }
    }

    /// Merges the next pair, or returns `false` if none is left. The store may be used freely between calls.
    pub fn merge_next(&mut self, now: Now, state: &mut IncomingState) -> bool {
        let result = state.pairs.extended().next().map(|pair| self.merge_pair(now, pair.as_ref().ok(), state.source));
        let is_missing = matches!(
            result,
            Some(Ok(Outcome::Exceeds(_)) | Err(Rejection::Value | Rejection::Panicked | Rejection::Quarantined))
        );
        let mut contents = self.contents.lock();
        contents.rejected += u64::from(is_missing && state.source == Source::Page);
        contents.stats = self.stats;
        result.is_some()
    }

    /// Returns the user state for a push/pull, including deleted keys and tombstones. See
    /// [`GossipStore::local_state_within`].
    #[must_use]
    pub fn local_state(&self) -> Bytes {
        self.local_state_within(usize::MAX, true)
    }

    /// Returns the user state for a push/pull, limited to `limit` bytes because peers reject a larger state entirely.
    /// If `ours` is `false`, omits the values that only Annulus understands.
    ///
    /// [Priority values](crate::kv::Codec::goes_first) come first, then the rest by size and name. If anything is left
    /// out, it is therefore the largest values.
    #[must_use]
    pub fn local_state_within(&self, limit: usize, ours: bool) -> Bytes {
        self.sender().state_of(limit, |route| ours || !self.config.is_annulus_only(route))
    }

    /// Like [`GossipStore::local_state_within`], for a peer that [transfers pages](crate::kv::gossip::transfer). The
    /// application's values are included only if they are few, so that rings never wait for them.
    #[must_use]
    pub fn local_state_beside_pages(&self, limit: usize) -> Bytes {
        let are_few = {
            let state = self.contents.lock();
            let values = state.entries.iter().filter(|(_, slot)| slot.route().holds_values());
            let keyless = state.keyless.iter().map(|(key, keyless)| key.len() + keyless.encoded.len());
            let mut sizes = values.map(|(key, slot)| key.len() + slot.whole_size()).chain(keyless);
            sizes.try_fold(self.config.first_page_bytes(), usize::checked_sub).is_some()
        };
        self.sender().state_of(limit, |route| are_few || !route.holds_values())
    }

    /// Encodes the first value after the key `after` that has no cached encoding, and returns its key. If `after` is
    /// `None`, starts at the first key. A push/pull needs every value encoded, so call this repeatedly beforehand to
    /// avoid one long pause.
    #[must_use]
    pub fn encode_next(&self, after: Option<&str>) -> Option<Arc<str>> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let key = {
            let state = self.contents.lock();
            let mut behind = state.entries.starting_at(from);
            behind.find(|(_, slot)| slot.open().is_some_and(|stored| stored.encoded.is_none()))?.0.clone()
        };
        self.contents.encoded_slot(&key);
        Some(key)
    }
}

impl Sender<'_> {
    fn state_of(&self, limit: usize, is_wanted: impl Fn(&Route) -> bool) -> Bytes {
        let keys = self.contents.wanted_keys(is_wanted);
        let mut pairs: Vec<ExtendedPair> = keys.iter().filter_map(|key| self.shared_pair(key)).collect();
        pairs.sort_by_cached_key(|pair| (!self.codecs.goes_first(&pair.key), pair.size(), pair.key.clone()));

        let mut state = BytesMut::new();
        for pair in pairs {
            if state.len().saturating_add(STATE_FRAME).saturating_add(pair.size()) <= limit {
                append_state(&mut state, &pair.to_bytes());
            }
        }
        state.freeze()
    }

    /// Returns the pair that peers get for a key, and caches its encoding.
    pub(crate) fn shared_pair(&self, key: &str) -> Option<ExtendedPair> {
        with_keyless(key, self.contents.encoded_slot(key).and_then(|slot| slot.pair().ok()), self.shared_keyless(key))
    }

    /// Like [`Sender::shared_pair`], with only the entries at `paths`. Returns `None` if the type has no parts.
    pub(crate) fn partial_pair(&self, key: &str, stored: &Stored, paths: &[String]) -> Option<ExtendedPair> {
        with_keyless(key, Some(stored.pair_at(key, paths)?), self.shared_keyless(key))
    }
}
