//! The gossip store. Every node holds all keys, changes are broadcast, and push/pull repairs missed broadcasts.
//!
//! This is a state machine without I/O. Pass received broadcasts and push/pull state to [`GossipStore::handle`], and
//! read outgoing broadcasts and key changes from [`GossipStore::poll_output`]. Operations are plain method calls,
//! and writes need exclusive access. A node keeps the store behind a mutex: the gossip actor locks it to merge data
//! from peers, and local writers lock it on their own threads.
//!
//! Values change only by [`join`](crate::kv::Mergeable::join). A compare-and-swap is converted to the delta between the
//! callback's input and output, with removed entries as tombstones, and that delta is merged. Replicas that have seen
//! the same changes therefore hold the same value, regardless of order. The exception is a key that is deleted and
//! created again, or [replaced](GossipStore::replace): its old content is discarded.
//!
//! ```
//! use annulus_core::clock::Now;
//! use annulus_core::kv::gossip::{GossipConfig, GossipStore};
//! use annulus_core::kv::{CasAction, Codecs, LwwMap, Value};
//! use std::sync::Arc;
//!
//! let codecs = Arc::new(Codecs::default());
//! codecs.register("flags", Arc::new(LwwMap::<bool>::codec()));
//! let mut store = GossipStore::new(GossipConfig::default(), codecs);
//! let now = Now::read();
//! store.cas(now, "flags", &mut |_old| {
//!     let mut flags = LwwMap::new();
//!     flags.insert(now, "dark-mode", true);
//!     CasAction::Write(Value::new(flags))
//! })?;
//! let flags = store.get("flags").expect("just written");
//! assert_eq!(flags.value.downcast_ref::<LwwMap<bool>>().and_then(|map| map.get("dark-mode")), Some(&true));
//! # Ok::<(), annulus_core::kv::StoreError>(())
//! ```

pub mod durability;
mod inbox;
mod memory;
mod merge;
mod message;
mod repair;
mod spread;
mod state;
pub mod transfer;

use std::sync::Arc;
use std::time::Instant;

pub use self::inbox::{Inbox, Work};
pub use self::memory::Memory;
use self::memory::MemoryGuard;
use self::merge::combine;
use self::merge::commit::Committed;
pub use self::merge::recreation::MergingPeers;
pub use self::message::{GossipConfig, GossipStats, Input, KeyInfo, Output};
use self::repair::compact::ComparisonSchedule;
use self::repair::digests::Digests;
use self::repair::fallback::Fallback;
use self::repair::outline::index::Indexes;
pub use self::spread::confirm::{Claim, Discarded};
use self::spread::duplicates::DuplicateFilter;
pub use self::spread::push_pull::IncomingState;
use self::spread::repetition::Repetition;
pub use self::state::Contents;
pub use self::state::fleet::Fleet;
pub use self::state::history::{MessageWay, RecordedMessage, RecordedMessages};
pub use self::state::ledger::ShortWindow;
pub use self::state::peers::Peer;
use self::state::slot::Slot;
pub use self::state::tombstone_counts::TombstoneCount;
use super::codec::{Codecs, KeyCodec};
use super::pair;
use super::store::{CasAction, CasOutcome, Entry, StoreError, StoreName};
use super::value::Value;
use crate::clock::Now;
use crate::wire::compact::is_compact;

/// The state machine of the gossip store. See the [module documentation](self).
pub struct GossipStore {
    config: GossipConfig,
    codecs: Arc<Codecs>,
    contents: Contents,
    stats: GossipStats,
    digests: Digests,
    indexes: Indexes,
    comparison: ComparisonSchedule,
    fallback: Fallback,
    peers: Arc<[Peer]>,
    /// Recently merged broadcasts, for skipping duplicates.
    duplicates: DuplicateFilter,
    /// Whether some member does not understand compact heartbeats, and so needs them in the full encoding.
    full_encoding_needed: bool,
    merging_peers: MergingPeers,
    /// Whether keys are being read from the disk. Comparisons would find only those keys, at a high cost.
    is_loading: bool,
    repetition: Repetition,
    memory: MemoryGuard,
}

impl GossipStore {
    /// Creates an empty store. It accepts only keys that have a codec in `codecs`. Codecs may be registered later.
    #[must_use]
    pub fn new(config: GossipConfig, codecs: Arc<Codecs>) -> Self {
        Self::resume(config, codecs, Contents::default())
    }

    /// Creates a store from the `contents` of a previous store whose actor died.
    #[must_use]
    pub fn resume(config: GossipConfig, codecs: Arc<Codecs>, contents: Contents) -> Self {
        let stats = contents.lock().stats;
        contents.lock().history.set_limit(&config);
        let name = config.node.as_ref().map_or("", |node| node.as_str());
        let comparison = ComparisonSchedule::new(name, config.push_pull_interval);
        let mut store = Self {
            config,
            codecs,
            contents,
            stats,
            digests: Digests::default(),
            indexes: Indexes::default(),
            comparison,
            fallback: Fallback::default(),
            peers: Arc::default(),
            duplicates: DuplicateFilter::default(),
            full_encoding_needed: true,
            merging_peers: MergingPeers::None,
            is_loading: false,
            repetition: Repetition::default(),
            memory: MemoryGuard::default(),
        };
        store.contents.lock().entries.clear_digests();
        let known: Vec<_> =
            store.contents.lock().entries.iter().map(|(key, slot)| (key.clone(), slot.clone())).collect();
        for (key, slot) in known {
            let codec = slot.route().clone().for_key(&key);
            store.digests.record_write(&key, &codec, &slot.value(), slot.liveness().deleted);
        }
        store.contents.lock().keyless.iter().for_each(|(key, _)| store.digests.mark_changed(key));
        store
    }

    /// Sets whether some members do not understand the [compact encoding](crate::wire::compact). If so, heartbeats are
    /// also encoded in full. The default is `true`.
    pub const fn set_full_encoding_needed(&mut self, wanted: bool) {
        self.full_encoding_needed = wanted;
    }

    /// Returns a live handle to the state needed to resume after a crash.
    #[must_use]
    pub fn contents(&self) -> Contents {
        self.contents.clone()
    }

    /// Processes an input. Never fails: invalid data from peers is counted in the [statistics](Self::stats).
    pub fn handle(&mut self, now: Now, input: Input) {
        match input {
            Input::UserMessage(bytes) => {
                self.count_received(&bytes);
                let invalid = self.stats.invalid();
                if is_compact(&bytes) {
                    self.handle_compact(now, bytes);
                } else {
                    self.merge_broadcast(now, bytes);
                }
                self.stats.received_invalid += u64::from(self.stats.invalid() != invalid);
            }
            Input::RemoteState { bytes, join } => {
                let mut arriving = self.begin_state(bytes, join);
                while self.merge_next(now, &mut arriving) {}
            }
            Input::Tick => {
                self.sweep(now);
                self.indexes.expire(now.mono);
                self.continue_repetition(now);
                self.repair().check_reply(now.mono);
                self.repair().compare_if_due(now);
            }
        }
        self.contents.lock().stats = self.stats;
    }

    const fn count_received(&mut self, message: &[u8]) {
        self.stats.received += 1;
        self.stats.received_bytes += message.len() as u64;
    }

    /// Returns the next output. After every input and operation, call this until it returns `None`.
    pub fn poll_output(&mut self) -> Option<Output> {
        let mut state = self.contents.lock();
        let output = state.outputs.pop_front();
        let _ended = state.in_progress.take_if(|_| output.is_none());
        // The earlier value is dropped after the lock, because that runs application code.
        drop(state);
        output
    }

    /// Returns when to send the next [`Input::Tick`], which expires tombstones and deleted keys and starts comparisons
    /// with peers.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        let sweep = self.contents.lock().next_sweep;
        let timers =
            [sweep, self.comparison.at, self.fallback.reply_due, self.repetition.due, self.indexes.next_expiry()];
        timers.into_iter().flatten().min()
    }

    /// Returns the current entry, or `None` if the key is missing or deleted.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<Entry> {
        let state = self.contents.lock();
        state.entries.get(key).and_then(Slot::entry)
    }

    /// Returns all keys that begin with `prefix`, in order.
    #[must_use]
    pub fn list(&self, prefix: &str) -> Vec<String> {
        self.contents.lock().entries.live_under(prefix).map(|(key, _)| key.to_string()).collect()
    }

    /// Runs a compare-and-swap. The callback receives the current value including tombstones, or `None` for a missing
    /// or deleted key. It runs exactly once, because no write can intervene while the store is borrowed mutably.
    ///
    /// # Errors
    /// Returns [`StoreError::NoCodec`], [`StoreError::Aborted`], [`StoreError::Type`], [`StoreError::Panicked`] or
    /// [`StoreError::TooLarge`]. Returns [`StoreError::Refused`] if the key is empty or too long, or the store is full.
    /// Returns [`StoreError::Unreadable`] if the change would not decode. Nothing is changed on error.
    pub fn cas(
        &mut self,
        now: Now,
        key: &str,
        f: &mut dyn FnMut(Option<&Value>) -> CasAction,
    ) -> Result<CasOutcome, StoreError> {
        let codec = self.codec(key, "a compare-and-swap")?;
        let stored = self.contents.begin_operation(key);
        let current = stored.as_ref().filter(|stored| !stored.liveness.deleted).map(|stored| &stored.value);
        match f(current) {
            CasAction::Keep => Ok(CasOutcome::Unchanged),
            CasAction::Abort(reason) => Err(StoreError::Aborted(reason)),
            CasAction::Write(new) => self.write_whole(now, key, codec, stored, &new),
            CasAction::Join(delta) => {
                self.write(now, key, codec, stored, &delta, combine::merged).map(Committed::outcome)
            }
        }
    }

    /// Applies an action that was computed from `version` of the key in [`Contents`]. Returns `None` if the key has
    /// changed since, in which case the caller must retry.
    ///
    /// # Errors
    /// As for [`GossipStore::cas`].
    pub fn write_if(
        &mut self,
        now: Now,
        key: &str,
        version: u64,
        action: CasAction,
    ) -> Result<Option<CasOutcome>, StoreError> {
        let found = self.contents.current_version(key);
        // An action that writes nothing cannot conflict.
        if found != version && matches!(action, CasAction::Write(_) | CasAction::Join(_)) {
            return Ok(None);
        }
        let mut decided = Some(action);
        self.cas(now, key, &mut |_| decided.take().unwrap_or(CasAction::Keep)).map(Some)
    }

    /// Joins `delta` into the stored value. A deleted key is recreated with `delta` as its value.
    ///
    /// # Errors
    /// As for [`GossipStore::cas`].
    pub fn join(&mut self, now: Now, key: &str, delta: &Value) -> Result<CasOutcome, StoreError> {
        let codec = self.codec(key, "a join")?;
        let stored = self.contents.begin_operation(key);
        self.write(now, key, codec, stored, delta, combine::merged).map(Committed::outcome)
    }

    /// Returns the store's counters.
    #[must_use]
    pub const fn stats(&self) -> &GossipStats {
        &self.stats
    }

    /// Returns all keys with their sizes, including deleted keys, for status pages. Encodes any value that changed
    /// since the last push/pull.
    #[must_use]
    pub fn describe(&self) -> Vec<KeyInfo> {
        let slots: Vec<Slot> = self.contents.lock().entries.iter().map(|(_, slot)| slot.clone()).collect();
        let info = |slot: Slot| KeyInfo {
            key: slot.name().to_string(),
            codec: slot.route().id.clone(),
            version: slot.version(),
            deleted: slot.liveness().deleted,
            update_time_millis: slot.liveness().millis,
            size: self.sender().shared_pair(slot.name()).map_or(0, |pair| pair.size()),
        };
        slots.into_iter().map(info).collect()
    }

    /// Validates a key that is about to be written and returns its codec.
    fn codec(&self, key: &str, operation: &'static str) -> Result<Arc<KeyCodec>, StoreError> {
        let codec = self.codecs.of_key(key).ok_or_else(|| StoreError::NoCodec { key: key.to_owned() })?;
        pair::check_key(key).map_err(|error| StoreError::Refused {
            store: StoreName::MEMBERLIST,
            operation,
            key: key.to_owned(),
            reason: error.to_string(),
        })?;
        Ok(codec)
    }
}

impl std::fmt::Debug for GossipStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("GossipStore")
            .field("config", &self.config)
            .field("contents", &self.contents)
            .field("stats", &self.stats)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
