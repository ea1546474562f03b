//! Fetches everything from a member whose release has no pages, with the messages that it does understand.
//!
//! 1. A push/pull brings up to 20 MiB. If it has room for another value of any size, nothing was left out.
//! 2. Otherwise the member's largest sketch reveals the missing digests, which are requested in batches.
//! 3. A sketch reveals only about 2,500 digests, and no message lists keys. If more are missing, an operator supplies
//!    their names. The member answers an empty value under such a name with its own, until the sketch suffices.

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};

use crate::clock::Now;
use crate::kv::codec::{Codec as _, Scope};
use crate::kv::gossip::GossipStore;
use crate::kv::gossip::merge::outcome::Source;
use crate::kv::gossip::repair::sketch::MAX_SYMBOLS;
use crate::kv::pair::{ExtendedPair, KeyValuePair, MAX_PAIR_LEN, append_state, read_state};
use crate::kv::types::digest_map::digest_of;
use crate::wire::NodeName;
use crate::wire::compact::{CompactMessage, Symbol};
use crate::wire::stream::MAX_USER_STATE;

/// The largest state that cannot have left a value out. One MiB is reserved for the member list.
const MAX_COMPLETE_STATE: usize = MAX_USER_STATE - MAX_PAIR_LEN - (1 << 20);

/// Maximum number of digests or keys in one request.
const MAX_BATCH: usize = 128;

/// How long a request waits for its reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// Number of requests without a reply after which a batch of names is dropped. The member ignores unknown keys.
const MAX_NAME_ATTEMPTS: u32 = 3;

/// See the [module](self).
#[derive(Debug)]
pub(super) struct OlderFetch {
    pub(super) peer: NodeName,
    /// The id of the push/pull, until it has ended.
    pub(super) request: Option<u64>,
    /// The scopes that were registered when the fetch began. Keys of later ones may have been dropped.
    pub(super) scopes: Vec<Scope>,
    /// The scopes of which the member has sent a key. It may lack the types of the others.
    pub(super) held: BTreeSet<Scope>,
    /// The store's count of pairs dropped for lack of space, when the fetch began.
    pub(super) dropped: u64,
    pub(super) progress_at: Instant,
    /// The digests that are still to be fetched, or `None` while they are unknown.
    pub(super) missing: Option<BTreeSet<u64>>,
    /// The member's digests that have arrived, whether or not this node stores them.
    delivered: BTreeSet<u64>,
    names: VecDeque<String>,
    name_attempts: u32,
    batch: usize,
    reply_due: Option<Instant>,
}

impl OlderFetch {
    pub(super) fn new(now: Instant, store: &GossipStore, peer: NodeName, request: u64) -> Self {
        Self {
            peer,
            request: Some(request),
            scopes: Scope::all(&store.codecs),
            held: BTreeSet::new(),
            dropped: store.stats.dropped,
            progress_at: now,
            missing: None,
            delivered: BTreeSet::new(),
            names: VecDeque::new(),
            name_attempts: 0,
            batch: MAX_BATCH,
            reply_due: None,
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.missing.as_ref().is_some_and(BTreeSet::is_empty)
    }

    /// Handles the state from the push/pull, which has been merged.
    pub(super) fn state_merged(&mut self, now: Instant, store: &GossipStore, state: Bytes) {
        self.request = None;
        self.progress_at = now;
        self.missing = (state.len() <= MAX_COMPLETE_STATE).then(BTreeSet::new);
        for pair in read_state(state, usize::MAX).extended().flatten() {
            if store.contents.current_version(&pair.key) != 0 {
                self.note_scope(&pair);
            } else if !pair.deleted {
                self.delivered.insert(likely_digest(&pair));
            }
        }
    }

    /// Queues keys to be requested by name.
    pub(super) fn add_names(&mut self, now: Instant, store: &GossipStore, names: Vec<String>) {
        let is_needed = |key: &String| is_absent(store, key) && Scope::of_key(&store.codecs, key).is_some();
        self.names.extend(names.into_iter().filter(is_needed));
        self.names.truncate(store.config.max_keys_with_reserve());
        self.progress_at = now;
    }

    /// Returns the next message for the member, if one is due.
    pub(super) fn next_message(&mut self, now: Instant, store: &mut GossipStore) -> Option<CompactMessage> {
        let is_compact = store.peer(&self.peer).is_some_and(|peer| peer.compact);
        if !is_compact || self.request.is_some() || self.reply_due.is_some_and(|due| due > now) {
            return None;
        }
        if self.reply_due.take().is_some() {
            // The member ignores digests that it no longer has, so find the differences again.
            self.missing = None;
        }

        let message = match &self.missing {
            Some(missing) => CompactMessage::Request(missing.iter().copied().take(self.batch).collect()),
            None => match self.request_by_name(store) {
                Some(request) => request,
                None if store.repair().update_digests() => CompactMessage::RequestSketch(MAX_SYMBOLS as u32),
                None => return None,
            },
        };
        self.reply_due = Some(now + REPLY_TIMEOUT);
        Some(message)
    }

    /// Handles a message from the member. Returns `false` if it is not part of the fetch.
    pub(super) fn handle(&mut self, now: Now, store: &mut GossipStore, message: CompactMessage) -> bool {
        match message {
            CompactMessage::Sketch(symbols) if symbols.len() == MAX_SYMBOLS => self.resolve(store, &symbols),
            // Periodic repair would request the same entries again, and its replies would pass for those of the fetch.
            CompactMessage::Sketch(_) | CompactMessage::RequestSketch(_) if self.missing.is_some() => {}
            CompactMessage::Entries { pairs, .. } if self.missing.is_some() || !self.names.is_empty() => {
                self.merge(now, store, pairs);
            }
            _ => return false,
        }
        true
    }

    fn request_by_name(&mut self, store: &GossipStore) -> Option<CompactMessage> {
        if self.name_attempts >= MAX_NAME_ATTEMPTS {
            self.name_attempts = 0;
            self.names.drain(..MAX_BATCH.min(self.names.len()));
        }
        let lacking = std::iter::from_fn(|| self.names.pop_front()).filter(|key| is_absent(store, key));
        let batch: Vec<String> = lacking.take(MAX_BATCH).collect();

        let mut pairs = BytesMut::new();
        for key in batch.into_iter().rev() {
            let Some(codec) = store.codecs.of_key(&key) else { continue };
            let empty = codec.empty().and_then(|empty| codec.encode(&empty).ok()).unwrap_or_default();
            let pair =
                KeyValuePair { key, value: empty.into(), codec: codec.id().to_owned(), ..KeyValuePair::default() };
            append_state(&mut pairs, &pair.to_bytes());
            self.names.push_front(pair.key);
        }
        if pairs.is_empty() {
            return None;
        }
        self.name_attempts += 1;
        Some(CompactMessage::Entries { is_response: false, pairs: pairs.freeze() })
    }

    /// Finds the missing digests, if the member's sketch is large enough.
    fn resolve(&mut self, store: &mut GossipStore, symbols: &[Symbol]) {
        if self.request.is_some() || self.missing.is_some() || !store.repair().update_digests() {
            return;
        }
        let mut sketch = store.digests.sketch(symbols.len());
        for digest in self.delivered.iter().filter(|digest| store.digests.source(**digest).is_none()) {
            sketch.toggle(*digest, true);
        }
        let differences = sketch.differences(symbols).or_else(|| {
            // The member may lack the types of the scopes that it has not sent.
            let state = store.contents.lock();
            let unsent = self.scopes.iter().filter(|scope| !self.held.contains(scope));
            let keys = unsent.flat_map(|scope| state.entries.in_scope(scope, ""));
            let digests: BTreeSet<u64> =
                keys.filter_map(|(key, _)| store.digests.current(&state.entries, key)).collect();
            digests.into_iter().for_each(|digest| sketch.toggle(digest, false));
            sketch.differences(symbols)
        });
        if let Some((_, missing)) = differences {
            self.missing = Some(missing.into_iter().collect());
            self.reply_due = None;
        }
    }

    fn merge(&mut self, now: Now, store: &mut GossipStore, pairs: Bytes) {
        let mut arrived = BTreeSet::new();
        for pair in read_state(pairs, store.config.max_keys_with_reserve()).extended().flatten() {
            let key = pair.key.clone();
            let was_absent = is_absent(store, &key);
            self.note_scope(&pair);
            arrived.insert(likely_digest(&pair));
            let _ = store.merge_pair(now, Some(&pair), Source::Fetch);
            if was_absent && !is_absent(store, &key) {
                self.progress_at = now.mono;
                self.name_attempts = 0;
            }
        }
        self.reply_due = None;

        let Some(missing) = &mut self.missing else { return };
        store.repair().update_digests();
        let has_arrived = |digest: &u64| arrived.contains(digest) || store.digests.source(*digest).is_some();
        let mut delivered: Vec<u64> = missing.iter().copied().filter(has_arrived).collect();
        // A pair does not show its digest if the key has changed since. Only the reply to a single request does.
        if delivered.is_empty() && self.batch == 1 && arrived.len() == 1 {
            delivered.extend(missing.first());
        }
        self.batch = (2 * delivered.len()).clamp(1, MAX_BATCH);
        for digest in delivered {
            missing.remove(&digest);
            self.delivered.insert(digest);
            self.progress_at = now.mono;
        }
    }

    fn note_scope(&mut self, pair: &ExtendedPair) {
        for scope in &self.scopes {
            if scope.contains(&pair.key, &pair.codec) && !self.held.contains(scope) {
                self.held.insert(scope.clone());
            }
        }
    }
}

fn is_absent(store: &GossipStore, key: &str) -> bool {
    store.contents.current_version(key) == 0
}

/// Returns the digest that an older member has for a pair, unless the value is a ring or has tombstones.
fn likely_digest(pair: &ExtendedPair) -> u64 {
    let digest = digest_of([pair.key.as_bytes(), pair.codec.as_bytes(), &pair.value]) as u64;
    digest.wrapping_add_signed(pair.added.cutoff_millis)
}
