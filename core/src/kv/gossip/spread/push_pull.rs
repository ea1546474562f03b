//! Full state exchange (push/pull). Incoming state is merged pair by pair, and outgoing encodings are cached.

use std::ops::Bound;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use crate::clock::Now;
use crate::cold::ColdSort as _;
use crate::kv::codec::Route;
use crate::kv::gossip::merge::keyless::with_keyless;
use crate::kv::gossip::state::Origin;
use crate::kv::gossip::{GossipStore, LeftOut, LocalState, MessageWay};
use crate::kv::pair::{STATE_FRAME, StatePairs, append_state, read_state};

/// The unmerged remainder of a peer's state. See [`GossipStore::begin_state`].
#[derive(Debug)]
pub struct IncomingState {
    pairs: StatePairs,
    origin: Origin,
}

impl IncomingState {
    /// Returns `true` if the state was received as part of a join.
    #[must_use]
    pub fn is_join(&self) -> bool {
        self.origin == Origin::RemoteQuiet
    }
}

impl GossipStore {
    /// Starts merging a peer's state. Unlike [`Input::RemoteState`](crate::kv::gossip::Input::RemoteState), this lets
    /// the caller merge one pair at a time with [`GossipStore::merge_next`], so that a large state does not block it.
    pub fn begin_state(&mut self, bytes: Bytes, join: bool) -> IncomingState {
        self.stats.states += 1;
        self.stats.state_bytes += bytes.len() as u64;
        let origin = if join { Origin::RemoteQuiet } else { Origin::Remote };
        IncomingState { pairs: read_state(bytes, self.config.max_keys_with_reserve()), origin }
    }

    /// Like [`GossipStore::begin_state`], for the pairs of a [transfer](crate::kv::gossip::transfer). New keys are not
    /// broadcast.
    #[must_use]
    pub const fn begin_page(pairs: Bytes) -> IncomingState {
        // Keys beyond `max_keys` are read too, so that they are reported as dropped.
        IncomingState { pairs: read_state(pairs, usize::MAX), origin: Origin::RemoteQuiet }
    }

    /// Merges the next pair, or returns `false` if none is left. The store may be used freely between calls.
    pub fn merge_next(&mut self, now: Now, state: &mut IncomingState) -> bool {
        let pair = state.pairs.extended().next();
        let some = pair.is_some();
        if let Some(pair) = pair {
            self.merge_pair(now, pair, state.origin, MessageWay::PushPull);
        }
        self.contents.lock().stats = self.stats;
        some
    }

    /// Returns the user state for a push/pull, including deleted keys and tombstones. See
    /// [`GossipStore::local_state_within`].
    #[must_use]
    pub fn local_state(&self) -> Bytes {
        self.local_state_within(usize::MAX, true).bytes
    }

    /// Returns the user state for a push/pull, limited to `limit` bytes because peers reject a larger state entirely.
    /// If `ours` is `false`, omits the values that only Annulus understands.
    ///
    /// [Priority values](crate::kv::Codec::goes_first) come first, then the rest by size and name. If anything is left
    /// out, it is therefore the largest values.
    #[must_use]
    pub fn local_state_within(&self, limit: usize, ours: bool) -> LocalState {
        self.state_of(limit, |route| ours || !self.is_annulus_only(route))
    }

    /// Like [`GossipStore::local_state_within`], for a peer that [transfers pages](crate::kv::gossip::transfer). The
    /// application's values are included only if they are few, so that rings never wait for them.
    #[must_use]
    pub fn local_state_beside_pages(&self, limit: usize) -> LocalState {
        let are_few = {
            let state = self.contents.lock();
            let values = state.entries.iter().filter(|(_, slot)| slot.route().holds_values());
            let keyless = state.keyless.iter().map(|(key, keyless)| key.len() + keyless.encoded.len());
            let mut sizes = values.map(|(key, slot)| key.len() + slot.whole_size()).chain(keyless);
            sizes.try_fold(self.config.first_page_bytes(), usize::checked_sub).is_some()
        };
        self.state_of(limit, |route| are_few || !route.holds_values())
    }

    fn state_of(&self, limit: usize, is_wanted: impl Fn(&Route) -> bool) -> LocalState {
        let mut entries: Vec<_> = self
            .encoded_entries(is_wanted)
            .into_iter()
            .flat_map(|(key, pair)| self.with_readable_copy(&key, pair).map(move |bytes| (key.clone(), bytes)))
            .map(|(key, bytes)| (!self.codecs.goes_first(&key), bytes.len(), key, bytes))
            .collect();
        entries.sort_by(|a, b| (a.0, a.1, &a.2).cmp(&(b.0, b.1, &b.2)));
        let mut state = BytesMut::new();
        let mut left_out = Vec::new();
        for (_, size, key, bytes) in entries {
            let fits = state.len().saturating_add(STATE_FRAME).saturating_add(size) <= limit;
            if !(fits && append_state(&mut state, &bytes)) {
                left_out.push(LeftOut { key, size });
            }
        }
        left_out.cold_sort_by(|a, b| b.size.cmp(&a.size).then_with(|| b.key.cmp(&a.key)));
        LocalState { bytes: state.freeze(), left_out }
    }

    /// Encodes the first value after the key `after` that has no cached encoding, and returns its key. If `after` is
    /// `None`, starts at the first key. A push/pull needs every value encoded, so call this repeatedly beforehand to
    /// avoid one long pause.
    #[must_use]
    pub fn encode_next(&self, after: Option<&str>) -> Option<Arc<str>> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let key = {
            let state = self.contents.lock();
            let mut behind = state.entries.range::<str, _>((from, Bound::Unbounded));
            behind.find(|(_, slot)| slot.open().is_some_and(|stored| stored.encoded.is_none()))?.0.clone()
        };
        self.encoded_stored(&key);
        Some(key)
    }

    /// Returns the encoded pairs of the wanted keys, and caches the encodings.
    pub(crate) fn encoded_entries(&self, is_wanted: impl Fn(&Route) -> bool) -> Vec<(Arc<str>, Bytes)> {
        let keys: Vec<_> = {
            let state = self.contents.lock();
            let known = state.entries.iter().map(|(key, slot)| (key, slot.route()));
            let unknown = state.keyless.iter().filter(|(key, _)| state.entries.get(key).is_none());
            let routes = known.chain(unknown.map(|(key, keyless)| (key, &keyless.codec.route)));
            routes.filter(|(_, route)| is_wanted(route)).map(|(key, _)| key.clone()).collect()
        };
        keys.into_iter().filter_map(|key| Some((key.clone(), self.encoded(&key)?))).collect()
    }

    /// Returns the encoded pair that peers get for a key.
    pub(crate) fn encoded(&self, key: &str) -> Option<Bytes> {
        with_keyless(key, self.encoded_stored(key), self.shared_keyless(key))
    }

    /// Returns the encoded pair of a key without its keyless tombstones, and caches it.
    pub(crate) fn encoded_stored(&self, key: &str) -> Option<Bytes> {
        if let Some(bytes) = self.contents.lock().entries.get(key)?.encoded() {
            return Some(bytes);
        }
        // A stored value should always encode. If one does not, skip it so that other keys are unaffected.
        let pair = self.lookup(key)?.whole_pair(key).ok()?;
        let bytes = pair.to_bytes();
        self.contents.lock().encoded(key, bytes.clone(), pair.value.len());
        Some(bytes)
    }
}
