//! Moves keys between the store and the disk's tasks.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::task::Row;
use crate::clock::Now;
use crate::kv::codec::{KeyCodec, Scope};
use crate::kv::gossip::state::Origin;
use crate::kv::gossip::state::journal::Journal;
use crate::kv::gossip::{GossipStore, MessageWay};
use crate::kv::pair::{ExtendedPair, append_state};
use crate::wire::NodeName;
use crate::wire::compact::{Compact, CompactMessage};

impl GossipStore {
    /// Builds a message that asks a peer to save the current state of `key` on its disk. Returns `None` unless the
    /// store has an application's value under that key, or its delete.
    #[must_use]
    pub fn save_request(&self, from: NodeName, key: &str, id: u64) -> Option<Bytes> {
        let stored = self.lookup(key).filter(|stored| stored.codec.holds_values())?;
        let mut pairs = BytesMut::new();
        append_state(&mut pairs, &self.encoded(&key.into(), &stored)?);
        Some(Compact { from, body: CompactMessage::Save { id, pairs: pairs.freeze() } }.encode())
    }

    /// Returns [`Journal::mark`].
    pub(crate) fn mark(&self) -> u64 {
        self.journal(|journal| journal.mark)
    }

    /// Calls `work` with the journal, which starts with the first call.
    pub(crate) fn journal<T>(&self, work: impl FnOnce(&mut Journal) -> T) -> T {
        work(self.contents.lock().journal.get_or_insert_default())
    }

    /// Merges a pair from the disk. Returns `false` if the store rejected it.
    pub(crate) fn load(&mut self, now: Now, key: &str, pair: Bytes) -> bool {
        let was_known = self.contents.current_version(key) > 0;
        let rejected = self.rejected();
        let before = self.stats;
        self.merge_pair(now, ExtendedPair::from_bytes(pair), Origin::RemoteQuiet, MessageWay::PushPull);

        let is_known = self.contents.current_version(key) > 0;
        let is_future_delete = !is_known && self.stats.dated_ahead != before.dated_ahead;
        if self.rejected() != rejected || self.stats.entries_refused != before.entries_refused || is_future_delete {
            return false;
        }

        if is_known && !was_known {
            self.journal(|journal| journal.changed.remove(key));
        } else if let Some(codec) = self.codecs.of_key(key) {
            self.journal(|journal| journal.add(&key.into(), &codec));
        }
        true
    }

    /// Returns the number of pairs that were not merged, for any reason.
    pub(crate) const fn rejected(&self) -> u64 {
        let stats = &self.stats;
        stats.dropped + stats.invalid_value + stats.panicked + stats.quarantined
    }

    /// Marks all keys of a scope as changed.
    pub(crate) fn rewrite(&self, scope: &Scope) {
        let mut state = self.contents.lock();
        let keys: Vec<_> = state.in_scope(scope, "").map(|(key, stored)| (key.clone(), stored.codec.clone())).collect();
        state.journal.get_or_insert_default().changed.extend(keys);
    }

    /// Returns the changed keys that `is_writable` accepts. They stay in [`Journal::writing`] until the write has
    /// ended.
    pub(crate) fn take_rows(&self, is_writable: impl Fn(&str) -> bool) -> Vec<Row> {
        let state = &mut *self.contents.lock();
        let journal = state.journal.get_or_insert_default();
        let changed = std::mem::take(&mut journal.changed);
        (journal.writing, journal.changed) = changed.into_iter().partition(|(key, _)| is_writable(key));

        let row = |(key, codec): (&Arc<str>, &Arc<KeyCodec>)| Row {
            key: key.clone(),
            codec: codec.clone(),
            stored: state.entries.get(key).cloned(),
        };
        journal.writing.iter().map(row).collect()
    }
}
