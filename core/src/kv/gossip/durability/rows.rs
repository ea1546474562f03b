//! Moves keys between the store and the disk's tasks.

use std::sync::Arc;

use bytes::Bytes;

use super::record::Limits;
use super::task::Row;
use crate::clock::Now;
use crate::kv::codec::{Route, Scope};
use crate::kv::gossip::merge::outcome::{Limit, Outcome, Rejection, Source};
use crate::kv::gossip::repair::outline::FIRST_OUTLINE;
use crate::kv::gossip::repair::outline::message::{Save, Step, Wanted};
use crate::kv::gossip::state::journal::Journal;
use crate::kv::gossip::state::liveness::Liveness;
use crate::kv::gossip::{Claim, Contents, GossipStore};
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

impl Contents {
    /// Returns `true` if the scope has any key, even a deleted one.
    pub(crate) fn has_keys(&self, scope: &Scope) -> bool {
        self.lock().entries.in_scope(scope, "").next().is_some()
    }

    /// Returns the number of pairs in pages that were not merged.
    pub(crate) fn rejected(&self) -> u64 {
        self.lock().rejected
    }

    /// Marks all keys of a scope as changed.
    pub(crate) fn rewrite(&self, scope: &Scope) {
        let mut state = self.lock();
        let known = state.entries.in_scope(scope, "").map(|(key, slot)| (key, slot.route()));
        let keyless = state.keyless.in_scope(scope, "").map(|(key, keyless)| (key, &keyless.codec.route));
        let keys: Vec<_> = known.chain(keyless).map(|(key, route)| (key.clone(), route.clone())).collect();
        state.journal.get_or_insert_default().changed.extend(keys);
    }

    /// Returns the changed keys that `is_writable` accepts. They stay in [`Journal::writing`] until the write has
    /// ended.
    pub(crate) fn take_rows(&self, is_writable: impl Fn(&str) -> bool) -> Vec<Row> {
        let state = &mut *self.lock();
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

    /// Returns [`Journal::mark`].
    pub(crate) fn mark(&self) -> u64 {
        self.journal(|journal| journal.mark)
    }

    /// Calls `work` with the journal, which starts with the first call.
    pub(crate) fn journal<T>(&self, work: impl FnOnce(&mut Journal) -> T) -> T {
        work(self.lock().journal.get_or_insert_default())
    }
}

impl GossipStore {
    /// Returns `true` if the store has an application's value under this key, or its delete.
    #[must_use]
    pub fn holds_value(&self, key: &str) -> bool {
        self.contents.lock().entries.get(key).is_some_and(|slot| slot.route().holds_values())
    }

    /// Builds a message that asks a peer to save the current state of the claimed key on its disk. After a small
    /// change to a map, the message has only its outline.
    #[must_use]
    pub fn save_request(&self, now: Now, from: NodeName, claim: &Claim, id: u64) -> Option<Bytes> {
        let is_map = self.contents.repairs_entries() && self.outliner().map_size(&claim.key).is_some();
        if is_map
            && self.sender().claims_small_part(claim)
            && let Some(outline) = self.outliner().outline(now.mono, &claim.key, FIRST_OUTLINE)
        {
            let save = Save { id, asked_micros: claim.asked_micros, ..Save::default() };
            return Some(Step { outline: Some(outline), wanted: None, save: Some(save) }.message(from));
        }
        self.whole_save_request(from, claim, id)
    }

    /// Continues a [request to save](Self::save_request) after a peer has compared its outline.
    pub(crate) fn next_save_request(&self, now: Now, from: NodeName, wanted: &Wanted, save: Save) -> Option<Bytes> {
        let claim = Claim::of_state(wanted.key.clone(), save.asked_micros);
        let id = save.id;
        let step = match wanted.symbols {
            Some(symbols) => {
                let outline = self.outliner().outline(now.mono, &wanted.key, symbols);
                outline.map(|outline| Step { outline: Some(outline), wanted: None, save: Some(save) })
            }
            None => {
                let part = self.outliner().part(now.mono, wanted);
                part.map(|part| Step { save: Some(Save { pairs: claim.pairs(part), ..save }), ..Step::default() })
            }
        };
        match step {
            Some(step) => Some(step.message(from)),
            None => self.whole_save_request(from, &claim, id),
        }
    }

    fn whole_save_request(&self, from: NodeName, claim: &Claim, id: u64) -> Option<Bytes> {
        let pairs = claim.pairs(self.sender().claimed_state(claim)?);
        Some(Compact { from, body: CompactMessage::Save { id, pairs } }.encode())
    }

    /// Merges a pair from the disk, on which it was written under `limits`.
    pub(crate) fn load(&mut self, now: Now, key: &str, pair: Bytes, limits: Limits) -> Result<(), RowFault> {
        let pair = ExtendedPair::from_bytes(pair).map_err(|_| RowFault::Undecodable)?;
        self.accept_time(now, &pair);

        let has_row = |store: &Self| store.knows(key) || store.contents.keyless(key).is_some();
        let was_known = has_row(self);
        let source = Source::Disk { has_lower_limits: limits.exceed(&self.config) };
        let is_known = match self.merge_pair(now, Some(&pair), source) {
            Ok(Outcome::Changed) => true,
            Ok(Outcome::Unchanged) => has_row(self),
            Ok(Outcome::Exceeds(Limit::Keys)) => return Err(RowFault::MaxKeys),
            Ok(Outcome::Exceeds(Limit::Bytes)) => return Err(RowFault::MaxBytes),
            Ok(Outcome::Exceeds(Limit::Value { .. })) => return Err(RowFault::TooLarge),
            Err(Rejection::Panicked | Rejection::Quarantined) => return Err(RowFault::Panicked),
            Ok(Outcome::Refused) | Err(_) => return Err(RowFault::Undecodable),
        };

        if is_known && !was_known {
            self.contents.journal(|journal| journal.changed.remove(key));
        } else if let Some(codec) = self.codecs.of_key(key) {
            self.contents.journal(|journal| journal.add(&key.into(), &codec.route));
        }
        Ok(())
    }

    /// Lets a row's delete and horizon count whatever the clock says, and reports a clock that is behind the delete.
    fn accept_time(&self, now: Now, pair: &ExtendedPair) {
        let codec = if pair.deleted { self.codecs.of_key(&pair.key) } else { None };
        let delete = codec.and_then(|codec| Liveness::of(pair, &codec).ok()).unwrap_or_default();
        if let Some(ahead) = delete.ahead(now, self.config.max_clock_skew) {
            self.contents.report_ahead(now, &pair.key, ahead);
        }
        let ledger = &mut self.contents.lock().ledger;
        ledger.latest_loaded = ledger.latest_loaded.max(delete.secs()).max(pair.added.horizon_secs);
    }
}
