//! The gossip store's data, kept where it outlives the gossip actor.

pub(super) mod doubts;
pub(super) mod fate;
pub(super) mod fleet;
pub(super) mod history;
pub(super) mod journal;
pub(super) mod key_table;
pub(super) mod keyless;
pub(super) mod ledger;
pub(super) mod legacy_roster;
pub(super) mod liveness;
mod occupancy;
pub(super) mod packed;
pub(super) mod peers;
mod purged_deletes;
mod reads;
pub(super) mod retained;
pub(super) mod slot;
pub(super) mod stored;
pub(super) mod tombstone_counts;
mod unknown_keys;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

use self::doubts::Doubts;
use self::fate::Fate;
use self::fleet::FleetView;
use self::history::{History, RecordedMessage, RecordedMessages};
use self::journal::Journal;
use self::key_table::KeyTable;
use self::keyless::KeylessTable;
use self::ledger::Ledger;
use self::purged_deletes::PurgedDeletes;
use self::reads::InProgress;
use self::slot::Slot;
use self::stored::Stored;
use self::tombstone_counts::{TombstoneCount, TombstoneCounts};
use self::unknown_keys::UnknownKeys;
use super::{GossipStats, Output};
use crate::kv::admission::Refused;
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
        let Some(slot) = state.entries.get(key) else { return (None, 0) };
        (slot.entry().map(|entry| entry.value), slot.version())
    }

    /// Returns a copy of a key's state.
    pub(crate) fn lookup(&self, key: &str) -> Option<Stored> {
        self.slot(key).as_ref().map(Slot::to_stored)
    }

    pub(crate) fn slot(&self, key: &str) -> Option<Slot> {
        self.lock().entries.get(key).cloned()
    }

    /// Returns a key's current `slot` with a cached encoding, and records its exact size. A stored value should always
    /// encode. If one does not, this returns `None`, so that other keys are unaffected.
    pub(crate) fn with_encoding(&self, slot: Slot) -> Option<Slot> {
        let Some(stored) = slot.open().filter(|stored| stored.encoded.is_none()) else { return Some(slot) };
        let encoding = stored.encode().ok()?;
        let size_bound = encoding.value.len();
        let next = Slot::opened(slot.name().clone(), Stored { encoded: Some(encoding), size_bound, ..stored.clone() });
        self.lock().put(&next);
        Some(next)
    }

    /// Returns `true` if the members repair maps entry by entry.
    pub(crate) fn repairs_entries(&self) -> bool {
        self.lock().fleet.current.repairs_entries
    }

    /// Returns the version of a key, even a deleted one, or 0 if the key is unknown.
    pub(crate) fn current_version(&self, key: &str) -> u64 {
        self.lock().entries.get(key).map_or(0, Slot::version)
    }

    /// Returns `true` if the store has an application's value, or the delete of one.
    #[must_use]
    pub fn has_values(&self) -> bool {
        let state = self.lock();
        state.entries.len() > state.internal.keys
    }

    /// Returns the time of the oldest change that is not on this node's disk yet.
    #[must_use]
    pub fn unsynced_since(&self) -> Option<Instant> {
        self.lock().journal.as_ref()?.unsynced_since()
    }

    /// Returns `true` if the key is deleted and its tombstone is still retained.
    #[must_use]
    pub fn remembers_deletion(&self, key: &str) -> bool {
        self.lock().entries.get(key).is_some_and(|slot| slot.liveness().deleted)
    }

    /// Returns, in order, the deleted keys under a prefix whose tombstones are still retained.
    #[must_use]
    pub fn deleted_under(&self, prefix: &str) -> Vec<String> {
        let state = self.lock();
        state.entries.under(prefix).filter(|slot| slot.liveness().deleted).map(|slot| slot.name().to_string()).collect()
    }

    /// Returns the part of another store's `copy` of a key that is known to follow the key's last delete here.
    #[must_use]
    pub fn after_last_delete(&self, key: &str, copy: Value) -> Option<Value> {
        let deleted_at = self.lock().entries.get(key).map_or(0, |slot| slot.liveness().delete_time());
        if deleted_at == 0 {
            return Some(copy);
        }
        copy.with_stamps(|stamp| stamp > deleted_at).filter(|later| !later.is_empty())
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
    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl fmt::Debug for Contents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.lock();
        f.debug_struct("Contents").field("keys", &state.entries.len()).field("version", &state.last_version).finish()
    }
}

/// How the store treats a change, depending on where it was made.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin {
    pub(crate) is_local: bool,
    /// Whether the change is not broadcast.
    pub(crate) is_quiet: bool,
    /// Whether the change needs neither admission nor room, because it is from this node's disk.
    pub(crate) is_trusted: bool,
    /// The size that all values may have after this change, if it differs from the store's limit.
    pub(crate) ceiling: Option<usize>,
}

impl Origin {
    pub(crate) const PEER: Self = Self { is_local: false, is_quiet: false, is_trusted: false, ceiling: None };
    pub(crate) const LOCAL: Self = Self { is_local: true, ..Self::PEER };

    pub(crate) const fn quiet(self) -> Self {
        Self { is_quiet: true, ..self }
    }
}

/// The data behind [`Contents`].
#[derive(Default)]
pub(crate) struct State {
    pub(crate) entries: KeyTable,
    pub(crate) keyless: KeylessTable,
    pub(crate) in_progress: Option<InProgress>,
    /// The sum of `size_bound` over all entries.
    pub(crate) bytes: usize,
    /// The values whose `size_bound` may be too high, because they have changed.
    unmeasured: BTreeSet<Arc<str>>,
    /// The part of the entries that rings and Annulus's own records take.
    pub(crate) internal: Usage,
    /// One counter for all keys, so that versions keep increasing when a key is purged and recreated.
    pub(crate) last_version: u64,
    pub(crate) outputs: VecDeque<Output>,
    pub(crate) next_sweep: Option<Instant>,
    /// The keys that the sweep visits: those that are not [settled](Stored::settled).
    pub(crate) unsettled: BTreeSet<Arc<str>>,
    /// The last key visited by the current sweep.
    pub(crate) sweep_after: Option<Arc<str>>,
    /// The removals that are kept for the removal window.
    pub(crate) ledger: Ledger,
    pub(crate) fleet: FleetView,
    /// An entry ends when its key is purged.
    pub(crate) fates: BTreeMap<Arc<str>, Fate>,
    /// How often a delete has discarded later changes, which their writers then repeat.
    pub(crate) crossings: u64,
    /// The number of pairs in pages that were not merged. A transfer during which it rises is incomplete.
    pub(crate) rejected: u64,
    /// Local changes up to this time may have failed to be sent, and were not all repeated.
    pub(crate) unsent_until: Option<Instant>,
    pub(crate) doubts: Doubts,
    /// Set if the node has a disk.
    pub(crate) journal: Option<Journal>,
    pub(crate) stats: GossipStats,
    /// Refused entries not yet reported, and the time of the last report.
    pub(crate) refused: Refused,
    pub(crate) refused_reported_at: Option<Instant>,
    /// When entries with future timestamps were last reported.
    pub(crate) ahead_reported_at: Option<Instant>,
    /// When a store limit was last reported.
    pub(crate) limit_reported_at: Option<Instant>,
    /// When a key with a future timestamp was last reported.
    pub(crate) future_reported_at: Option<Instant>,
    /// The latest timestamp of any delete that was purged early because it was timestamped in the future. New keys are
    /// timestamped after it.
    pub(crate) purged_ahead: i64,
    pub(crate) purged_deletes: PurgedDeletes,
    /// Keys that peers gossip and this node rejects.
    pub(crate) unknown: UnknownKeys,
    /// Recent messages, for debugging.
    pub(crate) history: History,
    /// Tombstone counts by key.
    pub(crate) tombstones: TombstoneCounts,
}

/// A number of keys, and the sum of their `size_bound`.
#[derive(Clone, Copy, Default)]
pub(crate) struct Usage {
    pub(crate) keys: usize,
    pub(crate) bytes: usize,
}

impl Usage {
    fn add(&mut self, slot: &Slot) {
        if !slot.route().holds_values() {
            self.keys += 1;
            self.bytes = self.bytes.saturating_add(slot.size_bound());
        }
    }

    fn remove(&mut self, slot: &Slot) {
        if !slot.route().holds_values() {
            self.keys = self.keys.saturating_sub(1);
            self.bytes = self.bytes.saturating_sub(slot.size_bound());
        }
    }
}

impl State {
    /// Stores an entry and returns the old one. Drop the old entry only after releasing the lock, because dropping it
    /// runs application code.
    pub(crate) fn put(&mut self, slot: &Slot) -> Option<Slot> {
        let key = slot.name();
        let replaced = self.entries.insert(slot);
        let old = replaced.as_ref();
        let was_settled = old.is_none_or(Slot::is_settled);
        if let Some(journal) = &mut self.journal
            && old.is_none_or(|old| old.version() != slot.version() || old.horizon() != slot.horizon())
        {
            journal.add(key, slot.route());
        }
        if let Some(old) = old {
            self.bytes = self.bytes.saturating_sub(old.size_bound());
            self.internal.remove(old);
            self.ledger.remove(key, old);
            if slot.route().holds_values() && slot.open().is_some_and(|stored| stored.encoded.is_none()) {
                self.unmeasured.insert(key.clone());
            } else {
                self.unmeasured.remove(key);
            }
        }

        self.bytes = self.bytes.saturating_add(slot.size_bound());
        self.internal.add(slot);
        self.ledger.add(key, slot);
        if slot.is_settled() && !was_settled {
            self.unsettled.remove(key);
        } else if was_settled && !slot.is_settled() {
            self.unsettled.insert(key.clone());
        }
        replaced
    }

    /// Removes a deleted key and returns its entry. Drop it after releasing the lock.
    pub(crate) fn purge(&mut self, key: &str) -> Option<Slot> {
        let old = self.entries.remove(key)?;
        let key = old.name().clone();
        self.bytes = self.bytes.saturating_sub(old.size_bound());
        self.internal.remove(&old);
        self.tombstones.purged(&key, old.tombstones());
        self.ledger.remove(&key, &old);
        self.unsettled.remove(&key);
        self.unmeasured.remove(&key);
        self.fates.remove(&key);
        if let Some(journal) = &mut self.journal {
            journal.add(&key, old.route());
        }
        Some(old)
    }

    /// Brings the next sweep forward to `at`.
    pub(crate) fn sweep_by(&mut self, at: Option<Instant>) {
        self.next_sweep = self.next_sweep.into_iter().chain(at).min();
    }
}

/// Minimum interval between reports of refused entries.
pub(crate) const REFUSED_REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// Minimum interval between reports of a store limit.
pub(crate) const LIMIT_REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Minimum interval between reports of future timestamps.
pub(crate) const FUTURE_REPORT_INTERVAL: Duration = Duration::from_secs(10);
