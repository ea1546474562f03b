//! The gossip store's data, kept where it outlives the gossip actor.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::history::{History, RecordedMessage, RecordedMessages};
use super::journal::Journal;
use super::key_table::KeyTable;
use super::liveness::Liveness;
use super::removals::{FleetView, Ledger, NoContent, Retained};
use super::tombstone_counts::{TombstoneCount, TombstoneCounts};
use super::unknown_keys::UnknownKeys;
use super::{GossipStats, Output};
use crate::clock::Now;
use crate::kv::admission::Refused;
use crate::kv::codec::{Codec, CodecError, KeyCodec};
use crate::kv::pair::{ExtendedPair, Extension, KeyValuePair, MAX_VALUE_LEN};
use crate::kv::value::Value;

/// A live handle to all data of a gossip store. Cheap to clone.
///
/// A supervisor keeps a handle and passes it to [`GossipStore::resume`](super::GossipStore::resume) if the gossip actor
/// dies. The data includes outputs that have not been polled. Two stores must not use the same contents at once:
/// changes would stay atomic, but outputs could go to either store.
#[derive(Clone, Default)]
pub struct Contents(Arc<Mutex<State>>);

impl Contents {
    /// Returns the store's counters.
    #[must_use]
    pub fn stats(&self) -> GossipStats {
        self.lock().stats
    }

    /// Returns a key's current value and the version to pass to a conditional write. A deleted key has a version but no
    /// value. An unknown key has version 0.
    pub fn current(&self, key: &str) -> (Option<Value>, u64) {
        let state = self.lock();
        let Some(stored) = state.entries.get(key) else { return (None, 0) };
        ((!stored.liveness.deleted).then(|| stored.value.clone()), stored.version)
    }

    /// Returns the version of a key, even a deleted one, or 0 if the key is unknown.
    pub(super) fn current_version(&self, key: &str) -> u64 {
        self.lock().entries.get(key).map_or(0, |stored| stored.version)
    }

    /// Returns `true` if the key is deleted and its tombstone is still retained.
    #[must_use]
    pub fn remembers_deletion(&self, key: &str) -> bool {
        self.lock().entries.get(key).is_some_and(|stored| stored.liveness.deleted)
    }

    /// Returns keys that peers recently gossiped with this codec, and that this node rejects because they have no codec
    /// or a different one. At most 16 keys are tracked, and only for codecs that are registered for some key.
    #[must_use]
    pub fn unknown_keys(&self, now: Instant, codec: &str) -> Vec<Arc<str>> {
        self.lock().unknown.of_codec(now, codec)
    }

    /// Returns tombstone counts by key, as of the last sweep (at most a minute ago). At most 64 keys are listed by
    /// name, and the rest are summed under `(others)`.
    #[must_use]
    pub fn tombstones(&self) -> Vec<(Arc<str>, TombstoneCount)> {
        self.lock().tombstones.list()
    }

    /// Returns the recorded messages.
    #[must_use]
    pub fn past_messages(&self) -> RecordedMessages {
        // Copy the messages after releasing the lock, because there may be many and the lock blocks the store.
        let lists = self.lock().history.lists().map(VecDeque::clone);
        let [sent, received] = lists.map(|list| list.into_iter().map(Arc::unwrap_or_clone).collect());
        RecordedMessages { sent, received }
    }

    /// Returns the recorded message with this id, unless it has been evicted.
    #[must_use]
    pub fn past_message(&self, id: u64) -> Option<RecordedMessage> {
        let state = self.lock();
        state.history.lists().into_iter().flatten().find(|message| message.id == id).map(|message| (**message).clone())
    }

    /// Clears the recorded messages.
    pub fn forget_past_messages(&self) {
        self.lock().history.clear();
    }

    /// Locks the data. Hold the lock only for map operations, never while codec or value code runs, so that a panic in
    /// that code leaves the contents unchanged.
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

/// The data behind [`Contents`].
#[derive(Default)]
pub(super) struct State {
    pub(super) entries: KeyTable,
    /// The sum of `size_bound` over all entries.
    pub(super) bytes: usize,
    /// One counter for all keys, so that versions keep increasing when a key is purged and recreated.
    pub(super) last_version: u64,
    pub(super) outputs: VecDeque<Output>,
    pub(super) next_sweep: Option<Instant>,
    /// The keys that the sweep visits: those that are not [settled](Stored::settled).
    pub(super) unsettled: BTreeSet<Arc<str>>,
    /// The last key visited by the current sweep.
    pub(super) sweep_after: Option<Arc<str>>,
    /// The removals that are kept for the removal window.
    pub(super) ledger: Ledger,
    pub(super) fleet: FleetView,
    /// Set if the node has a disk.
    pub(super) journal: Option<Journal>,
    pub(super) stats: GossipStats,
    /// Refused entries not yet reported, and the time of the last report.
    pub(super) refused: Refused,
    pub(super) refused_reported_at: Option<Instant>,
    /// When a store limit was last reported.
    pub(super) limit_reported_at: Option<Instant>,
    /// When a key with a future timestamp was last reported.
    pub(super) future_reported_at: Option<Instant>,
    /// The latest timestamp of any delete that was purged early because it was timestamped in the future. New keys are
    /// timestamped after it.
    pub(super) purged_ahead: i64,
    /// Keys that peers gossip and this node rejects.
    pub(super) unknown: UnknownKeys,
    /// Recent messages, for debugging.
    pub(super) history: History,
    /// Tombstone counts by key.
    pub(super) tombstones: TombstoneCounts,
}

impl State {
    /// Stores an entry and returns the old one. Drop the old entry only after releasing the lock, because dropping it
    /// runs application code.
    pub(super) fn put(&mut self, key: Arc<str>, stored: Stored) -> Option<Stored> {
        let old = self.entries.get(&key);
        let was_settled = old.is_none_or(|old| old.settled);
        if let Some(journal) = &mut self.journal
            && old.is_none_or(|old| old.version != stored.version || old.retained.horizon != stored.retained.horizon)
        {
            journal.add(&key, &stored.codec);
        }
        if let Some(old) = old {
            self.bytes = self.bytes.saturating_sub(old.size_bound);
            self.ledger.remove(&key, old);
        }

        self.bytes = self.bytes.saturating_add(stored.size_bound);
        self.ledger.add(&key, &stored);
        if stored.settled {
            self.unsettled.remove(&key);
        } else if was_settled {
            self.unsettled.insert(key.clone());
        }
        self.entries.insert(&key, stored)
    }

    /// Removes a key and returns its entry. Drop it after releasing the lock.
    pub(super) fn purge(&mut self, key: &str) -> Option<Stored> {
        let (key, old) = self.entries.remove_entry(key)?;
        self.bytes = self.bytes.saturating_sub(old.size_bound);
        self.tombstones.purged(&key, old.tombstones);
        self.ledger.remove(&key, &old);
        self.unsettled.remove(&key);
        if let Some(journal) = &mut self.journal {
            journal.add(&key, &old.codec);
        }
        Some(old)
    }

    /// Brings the next sweep forward to `at`.
    pub(super) fn sweep_by(&mut self, at: Option<Instant>) {
        self.next_sweep = self.next_sweep.into_iter().chain(at).min();
    }

    /// Caches a key's encoding and records its exact size.
    pub(super) fn encoded(&mut self, key: &str, pair: Bytes, size: usize) {
        if let Some(stored) = self.entries.get_mut(key) {
            stored.encoded = Some(pair);
            self.bytes = self.bytes.saturating_sub(stored.size_bound).saturating_add(size);
            stored.size_bound = size;
        }
    }
}

/// The stored state of one key.
#[derive(Clone)]
pub(super) struct Stored {
    pub(super) codec: Arc<KeyCodec>,
    pub(super) value: Value,
    /// Expired tombstones, kept so that the entries they removed cannot return.
    pub(super) forgotten: Option<Value>,
    /// Tombstones that have left `value`, but not the removal window.
    pub(super) retained: Retained,
    pub(super) liveness: Liveness,
    /// When this node deleted the key or learned of the delete. `None` for a live key.
    pub(super) deleted_since: Option<Instant>,
    /// When this node last discarded the key's content.
    pub(super) discarded_at: Option<Now>,
    pub(super) version: u64,
    /// An approximate upper bound on the encoded size. Avoids encoding the whole value to check the limits.
    pub(super) size_bound: usize,
    /// The encoded pair, cached for push/pull and cleared on every change.
    pub(super) encoded: Option<Bytes>,
    /// Whether the last sweep left nothing for the next one, and the value has not changed since.
    pub(super) settled: bool,
    /// The Unix second in which expired tombstones were last removed.
    pub(super) swept_at: i64,
    /// The number of tombstones that the last sweep found.
    pub(super) tombstones: u64,
    /// Recent local changes.
    pub(super) own: Option<OwnChange>,
}

/// This node's recent changes to one key, joined into one value so that they can be broadcast again.
#[derive(Clone)]
pub(super) struct OwnChange {
    pub(super) change: Value,
    pub(super) last: Instant,
}

/// How long local changes are kept for rebroadcast.
pub(super) const OWN_CHANGE_LIFETIME: Duration = Duration::from_secs(60);

/// Minimum interval between reports of refused entries.
pub(super) const REFUSED_REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// Minimum interval between reports of a store limit.
pub(super) const LIMIT_REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Minimum interval between reports of future timestamps.
pub(super) const FUTURE_REPORT_INTERVAL: Duration = Duration::from_secs(10);

impl Stored {
    /// Returns a pair that carries `value`, which is all or part of the stored value.
    pub(super) fn pair(&self, key: &str, value: &Value) -> Result<ExtendedPair, CodecError> {
        let bytes = if value.is::<NoContent>() { Bytes::new() } else { self.codec.encode(value)?.into() };
        Ok(self.pair_of(key, bytes))
    }

    /// Returns a pair that carries the value and its old tombstones.
    pub(super) fn whole_pair(&self, key: &str) -> Result<ExtendedPair, CodecError> {
        let mut pair = self.pair(key, &self.value)?;
        let old = self.old_tombstones().map(|old| self.codec.encode(&old)).transpose()?.unwrap_or_default();
        // If the value has outgrown its old tombstones, the next sweep drops them.
        if pair.value.len() + old.len() <= MAX_VALUE_LEN {
            pair.added.old_tombstones = old.into();
        }
        Ok(pair)
    }

    /// Builds a pair from an encoded value.
    pub(super) fn pair_of(&self, key: &str, value: Bytes) -> ExtendedPair {
        let pair = KeyValuePair {
            key: key.to_owned(),
            value,
            codec: self.codec.id().to_owned(),
            deleted: self.liveness.deleted,
            update_time_millis: self.liveness.millis,
        };
        let added = Extension {
            cutoff_millis: self.liveness.cutoff,
            horizon_secs: self.retained.horizon,
            old_tombstones: Bytes::new(),
            no_content: self.is_old_delete(),
        };
        ExtendedPair { pair, added }
    }

    /// Returns `true` if the pair is byte-identical to the cached encoding, as most pairs in a push/pull are.
    pub(super) fn is_identical(&self, pair: &ExtendedPair, liveness: Liveness) -> bool {
        let encoded =
            self.encoded.as_ref().filter(|encoded| self.liveness == liveness && encoded.len() > pair.value.len());
        let known = encoded.and_then(|encoded| ExtendedPair::from_bytes(encoded.clone()).ok());
        known.is_some_and(|known| known.value == pair.value && known.added.old_tombstones == pair.added.old_tombstones)
    }
}
