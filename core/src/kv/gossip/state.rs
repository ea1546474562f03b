//! What a gossip store holds, in a place that outlives the actor around it.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::history::{History, PastMessage, PastMessages};
use super::liveness::Liveness;
use super::tombstones::{TombstoneCount, TombstoneCounts};
use super::unknown::UnknownKeys;
use super::{GossipStats, Output};
use crate::kv::admission::Refused;
use crate::kv::codec::{Codec, CodecError, KeyCodec};
use crate::kv::pair::KeyValuePair;
use crate::kv::value::Value;

/// Everything that a gossip store holds: a handle to it, which stays current and is cheap to clone.
///
/// A supervisor keeps one and hands it to [`GossipStore::resume`](super::GossipStore::resume) when the actor that
/// owned the store has died. Outputs that were not polled yet are inside too. Two stores must not use the same
/// contents at the same time: each change would still be whole, but outputs would go to either.
#[derive(Clone, Default)]
pub struct Contents(Arc<Mutex<State>>);

impl Contents {
    /// The counters of the store that uses the contents.
    #[must_use]
    pub fn stats(&self) -> GossipStats {
        self.lock().stats
    }

    /// What a key holds now, and the version that a write must be made over: that of a deleted key, too, and 0 of one
    /// that is not known.
    pub fn current(&self, key: &str) -> (Option<Value>, u64) {
        let state = self.lock();
        let Some(stored) = state.entries.get(key) else { return (None, 0) };
        ((!stored.liveness.deleted).then(|| stored.value.clone()), stored.version)
    }

    /// The version of a key, that of a deleted one included; 0 of one that is not known.
    pub(super) fn current_version(&self, key: &str) -> u64 {
        self.lock().entries.get(key).map_or(0, |stored| stored.version)
    }

    /// Whether a key was deleted and is only remembered.
    #[must_use]
    pub fn remembers_deletion(&self, key: &str) -> bool {
        self.lock().entries.get(key).is_some_and(|stored| stored.liveness.deleted)
    }

    /// Keys that others gossip lately as values of this codec, and that this node does not take: no codec is registered
    /// for them, or another one. At most 16 are remembered, and only those of codecs that are registered for something.
    #[must_use]
    pub fn unknown_keys(&self, now: Instant, codec: &str) -> Vec<Arc<str>> {
        self.lock().unknown.of_codec(now, codec)
    }

    /// Tombstones inside the values, by key: as the last sweep found them, which is within a minute. At most 64 keys
    /// are named, and `(others)` has the rest.
    #[must_use]
    pub fn tombstones(&self) -> Vec<(Arc<str>, TombstoneCount)> {
        self.lock().tombstones.list()
    }

    /// The latest messages, as far as they are kept.
    #[must_use]
    pub fn past_messages(&self) -> PastMessages {
        // There may be very many, and the store waits for the lock: so they are copied behind it.
        let lists = self.lock().history.lists().map(VecDeque::clone);
        let [sent, received] = lists.map(|list| list.into_iter().map(Arc::unwrap_or_clone).collect());
        PastMessages { sent, received }
    }

    /// One of them, if it is still there.
    #[must_use]
    pub fn past_message(&self, id: u64) -> Option<PastMessage> {
        let state = self.lock();
        state.history.lists().into_iter().flatten().find(|message| message.id == id).map(|message| (**message).clone())
    }

    /// Forgets them.
    pub fn forget_past_messages(&self) {
        self.lock().history.clear();
    }

    /// The lock is held for map operations only, never while code of a codec or a value runs: a panic there leaves
    /// the contents as they were.
    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl fmt::Debug for Contents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.lock();
        f.debug_struct("Contents").field("keys", &state.entries.len()).field("version", &state.last_version).finish()
    }
}

/// Behind the handle.
#[derive(Default)]
pub(super) struct State {
    pub(super) entries: BTreeMap<Arc<str>, Stored>,
    /// The sum of their size bounds.
    pub(super) bytes: usize,
    /// One counter for all keys: a key that is purged and created again goes on above its old versions.
    pub(super) last_version: u64,
    pub(super) outputs: VecDeque<Output>,
    pub(super) next_sweep: Option<Instant>,
    /// Where the sweep in progress goes on, and whether it has seen something that will expire later.
    pub(super) sweep_after: Option<Arc<str>>,
    pub(super) sweep_again: bool,
    pub(super) stats: GossipStats,
    /// Refused entries that nobody was told of as yet, and when somebody was told last.
    pub(super) refused: Refused,
    pub(super) refused_told: Option<Instant>,
    /// When somebody was told last that there is no room.
    pub(super) no_room_told: Option<Instant>,
    /// When somebody was told last of a key that is dated ahead.
    pub(super) ahead_told: Option<Instant>,
    /// The latest date of the deleted keys that were forgotten before it had passed.
    pub(super) purged_ahead: i64,
    /// Keys of others that are not taken.
    pub(super) unknown: UnknownKeys,
    /// The latest messages, for people.
    pub(super) history: History,
    /// How many tombstones there are, by key.
    pub(super) tombstones: TombstoneCounts,
}

impl State {
    /// Sets what is under a key. What was there is to be dropped after the lock: that is code of the application.
    pub(super) fn put(&mut self, key: Arc<str>, stored: Stored) -> Option<Stored> {
        self.bytes = self.bytes.saturating_add(stored.size_bound);
        let old = self.entries.insert(key, stored);
        self.bytes = self.bytes.saturating_sub(old.as_ref().map_or(0, |old| old.size_bound));
        old
    }

    /// Removes a key. What was there is to be dropped after the lock.
    pub(super) fn purge(&mut self, key: &str) -> Option<Stored> {
        let old = self.entries.remove(key);
        self.bytes = self.bytes.saturating_sub(old.as_ref().map_or(0, |old| old.size_bound));
        self.tombstones.purged(key, old.as_ref().map_or(0, |old| old.tombstones));
        old
    }

    /// Keeps the encoding of a key, and with it its real size.
    pub(super) fn encoded(&mut self, key: &str, pair: Bytes, size: usize) {
        if let Some(stored) = self.entries.get_mut(key) {
            stored.encoded = Some(pair);
            self.bytes = self.bytes.saturating_sub(stored.size_bound).saturating_add(size);
            stored.size_bound = size;
        }
    }
}

/// What is stored under a key.
#[derive(Clone)]
pub(super) struct Stored {
    pub(super) codec: Arc<KeyCodec>,
    pub(super) value: Value,
    /// Tombstones that have left the value after their time; what they removed must not come back.
    pub(super) forgotten: Option<Value>,
    pub(super) liveness: Liveness,
    /// When the key was deleted, or we heard of it; `None` for one that exists.
    pub(super) deleted_since: Option<Instant>,
    pub(super) version: u64,
    /// The encoding of the value has at most about this many bytes; saves encoding it all to learn that it fits.
    pub(super) size_bound: usize,
    /// The encoded pair, once a push/pull needed it; void after each change.
    pub(super) encoded: Option<Bytes>,
    /// Whether the last sweep found no tombstone inside, and nothing changed since.
    pub(super) settled: bool,
    /// How many the last sweep found.
    pub(super) tombstones: u64,
    /// What was changed here lately.
    pub(super) own: Option<OwnChange>,
}

/// The join of the latest local changes of a key.
#[derive(Clone)]
pub(super) struct OwnChange {
    pub(super) change: Value,
    pub(super) last: Instant,
}

/// How long local changes are remembered for another broadcast.
pub(super) const OWN_CHANGE_LIFETIME: Duration = Duration::from_secs(60);

/// How often, at most, somebody is told of refused entries.
pub(super) const TELL_REFUSED_EVERY: Duration = Duration::from_secs(60);

/// How often, at most, somebody is told that there is no room.
pub(super) const TELL_NO_ROOM_EVERY: Duration = Duration::from_secs(10);

/// How often, at most, somebody is told of keys that are dated ahead.
pub(super) const TELL_AHEAD_EVERY: Duration = Duration::from_secs(10);

impl Stored {
    /// The pair that carries `value`, a part or the whole of what is stored.
    pub(super) fn pair(&self, key: &str, value: &Value) -> Result<KeyValuePair, CodecError> {
        pair(key, &*self.codec, value, self.liveness)
    }

    /// Whether a pair holds just what is stored, byte by byte, as far as that is known without work: most of what a
    /// push/pull brings does.
    pub(super) fn is_the_same(&self, pair: &KeyValuePair, liveness: Liveness) -> bool {
        let encoded =
            self.encoded.as_ref().filter(|encoded| self.liveness == liveness && encoded.len() > pair.value.len());
        let known = encoded.and_then(|encoded| KeyValuePair::from_bytes(encoded.clone()).ok());
        known.is_some_and(|known| known.value == pair.value)
    }
}

/// A pair for the wire.
pub(super) fn pair(
    key: &str,
    codec: &dyn Codec,
    value: &Value,
    liveness: Liveness,
) -> Result<KeyValuePair, CodecError> {
    Ok(pair_of(key, codec, codec.encode(value)?.into(), liveness))
}

/// The same, of bytes that are encoded.
pub(super) fn pair_of(key: &str, codec: &dyn Codec, value: Bytes, liveness: Liveness) -> KeyValuePair {
    KeyValuePair {
        key: key.to_owned(),
        value,
        codec: codec.id().to_owned(),
        deleted: liveness.deleted,
        update_time_millis: liveness.millis,
    }
}
