//! Moves keys between the store and the disk's tasks.

use std::sync::Arc;

use bytes::Bytes;

use super::record::Limits;
use super::task::Row;
use crate::clock::Now;
use crate::kv::codec::{Route, Scope};
use crate::kv::gossip::state::Origin;
use crate::kv::gossip::state::journal::Journal;
use crate::kv::gossip::state::liveness::Liveness;
use crate::kv::gossip::{Claim, GossipStore, MessageWay};
use crate::kv::pair::ExtendedPair;
use crate::wire::NodeName;
use crate::wire::compact::{Compact, CompactMessage};

/// Why a row cannot be loaded. The texts follow the key's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RowFault {
    #[error("is rejected by its type or codec. Restart with the version of the type that wrote it")]
    Undecodable,
    #[error("makes the code of its type panic. See the log, and restart with the version of the type that wrote it")]
    Panicked,
    #[error("exceeds memberlist.max_keys, which was lowered. Restart with the earlier limit")]
    MaxKeys,
    #[error("exceeds memberlist.max_bytes, which was lowered. Restart with the earlier limit")]
    MaxBytes,
    #[error("exceeds the maximum size of a value when it is merged with the cluster's copy. Remove entries from it")]
    TooLarge,
}

impl GossipStore {
    /// Returns `true` if the store has an application's value under this key, or its delete.
    #[must_use]
    pub fn holds_value(&self, key: &str) -> bool {
        self.contents.lock().entries.get(key).is_some_and(|slot| slot.route().holds_values())
    }

    /// Builds a message that asks a peer to save the current state of the claimed key on its disk.
    #[must_use]
    pub fn save_request(&self, from: NodeName, claim: &Claim, id: u64) -> Option<Bytes> {
        let pairs = claim.pairs(&self.claimed_state(claim)?);
        Some(Compact { from, body: CompactMessage::Save { id, pairs } }.encode())
    }

    /// Returns [`Journal::mark`].
    pub(crate) fn mark(&self) -> u64 {
        self.journal(|journal| journal.mark)
    }

    /// Calls `work` with the journal, which starts with the first call.
    pub(crate) fn journal<T>(&self, work: impl FnOnce(&mut Journal) -> T) -> T {
        work(self.contents.lock().journal.get_or_insert_default())
    }

    /// Merges a pair from the disk, on which it was written under `limits`.
    pub(crate) fn load(&mut self, now: Now, key: &str, pair: Bytes, limits: Limits) -> Result<(), RowFault> {
        let pair = ExtendedPair::from_bytes(pair).map_err(|_| RowFault::Undecodable)?;
        self.accept_time(now, &pair);

        let was_known = self.contents.current_version(key) > 0 || self.keyless(key).is_some();
        let before = self.stats;
        let is_lowered = limits.exceed(&self.config);
        self.trusts_row = !is_lowered;
        self.merge_pair(now, Ok(pair), Origin::RemoteQuiet, MessageWay::PushPull);
        self.trusts_row = false;

        let is_known = self.contents.current_version(key) > 0 || self.keyless(key).is_some();
        let after = &self.stats;
        if after.panicked + after.quarantined != before.panicked + before.quarantined {
            return Err(RowFault::Panicked);
        }
        if after.invalid() != before.invalid() || after.entries_refused != before.entries_refused {
            return Err(RowFault::Undecodable);
        }
        if after.dropped != before.dropped {
            return Err(match is_lowered {
                true if !is_known && self.contents.lock().entries.len() >= self.config.max_keys => RowFault::MaxKeys,
                true => RowFault::MaxBytes,
                false => RowFault::TooLarge,
            });
        }

        if is_known && !was_known {
            self.journal(|journal| journal.changed.remove(key));
        } else if let Some(codec) = self.codecs.of_key(key) {
            self.journal(|journal| journal.add(&key.into(), &codec.route));
        }
        Ok(())
    }

    /// Lets a row's delete and horizon count whatever the clock says, and reports a clock that is behind the delete.
    fn accept_time(&self, now: Now, pair: &ExtendedPair) {
        let liveness = self.codecs.of_key(&pair.key).and_then(|codec| Liveness::of(pair, &codec).ok());
        let delete = liveness.filter(|liveness| liveness.deleted).unwrap_or_default();
        if let Some(ahead) = delete.ahead(now, self.config.max_clock_skew) {
            self.report_ahead(now, &pair.key, ahead);
        }
        let ledger = &mut self.contents.lock().ledger;
        ledger.latest_loaded = ledger.latest_loaded.max(delete.secs()).max(pair.added.horizon_secs);
    }

    /// Returns the number of pairs that were not merged, for any reason.
    pub(crate) const fn rejected(&self) -> u64 {
        let stats = &self.stats;
        stats.dropped + stats.invalid_value + stats.panicked + stats.quarantined
    }

    /// Marks all keys of a scope as changed.
    pub(crate) fn rewrite(&self, scope: &Scope) {
        let mut state = self.contents.lock();
        let known = state.in_scope(scope, "").map(|(key, slot)| (key, slot.route()));
        let keyless = state.keyless.in_scope(scope, "").map(|(key, keyless)| (key, &keyless.codec.route));
        let keys: Vec<_> = known.chain(keyless).map(|(key, route)| (key.clone(), route.clone())).collect();
        state.journal.get_or_insert_default().changed.extend(keys);
    }

    /// Returns the changed keys that `is_writable` accepts. They stay in [`Journal::writing`] until the write has
    /// ended.
    pub(crate) fn take_rows(&self, is_writable: impl Fn(&str) -> bool) -> Vec<Row> {
        let state = &mut *self.contents.lock();
        let journal = state.journal.get_or_insert_default();
        journal.begin_write(is_writable);

        let row = |(key, route): (&Arc<str>, &Arc<Route>)| Row {
            key: key.clone(),
            route: route.clone(),
            slot: state.entries.get(key).cloned(),
            keyless: state.keyless.get(key).map(|keyless| keyless.pair(key).to_bytes()),
        };
        journal.writing.iter().map(row).collect()
    }
}
