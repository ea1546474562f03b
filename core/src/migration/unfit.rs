//! Keys that one of the two stores can never hold, such as `a//b` in Consul.
//!
//! To wait for such a store would be to wait for ever. So what is written here under such a key is refused while there
//! are two stores, and where one is there already it is left out of the outbox, named in a gate, and gone when it is
//! deleted. A flip waits for those that this node handed to somebody, as it does for values that are too large.

use std::sync::Arc;

use super::event::MigrationEvent;
use super::objection::Objection;
use super::shared::Shared;
use super::side::Side;
use super::status::{Gate, NAMED};
use crate::kv::StoreError;

/// Most keys that are remembered for one store. Others decide how many there are; a gate names three.
const MOST: usize = 1000;

impl Shared {
    /// Whether a side can never hold a key. If so, it is remembered and reported.
    pub(super) fn is_unfit(&mut self, side: Side, key: &Arc<str>) -> bool {
        let Some(reason) = self.config.keys.refusal(side, key) else { return false };
        let found = &mut self.unfit[side.index()];
        if found.len() < MOST && found.insert(key.clone(), reason.clone()).is_none() {
            let store = self.config.kind(side);
            let reason =
                format!("{store} can never hold this key: {reason}; delete it, or write it under another name");
            self.event(MigrationEvent::KeyNotCopied { key: key.to_string(), reason });
        }
        true
    }

    /// Why a write under this key is refused while there are two stores.
    pub(super) fn refuses_key(&self, key: &str) -> Option<StoreError> {
        [Side::A, Side::B].into_iter().find_map(|side| {
            let reason = self.config.keys.refusal(side, key)?;
            let (store, operation) = (self.config.kind(side), "write");
            let reason = format!("it can never hold this key ({reason}), and a key must fit both stores of a move");
            Some(StoreError::Refused { store, operation, key: key.to_owned(), reason })
        })
    }

    /// A key is gone: nothing keeps it from being anywhere.
    pub(super) fn no_longer_unfit(&mut self, key: &str) {
        for found in &mut self.unfit {
            found.remove(key);
        }
    }

    /// These are all keys of the primary: what is not among them is gone, and the others are looked at.
    pub(super) fn look_at_keys<'a>(&mut self, keys: impl Iterator<Item = &'a Arc<str>>) {
        let other = self.durable.primary.other();
        let before = std::mem::take(&mut self.unfit[other.index()]);
        for key in keys {
            if let Some(reason) = self.config.keys.refusal(other, key)
                && self.unfit[other.index()].len() < MOST
            {
                if before.contains_key(key) {
                    self.unfit[other.index()].insert(key.clone(), reason);
                } else {
                    self.is_unfit(other, key);
                }
            }
        }
    }

    /// What this node has handed out and the store of a side cannot hold, in words.
    pub(super) fn keeps_from(&self, side: Side) -> Option<String> {
        let found = self.unfit[side.index()].iter().filter(|(key, _)| self.durable.known.contains_key(*key));
        self.named(side, found.collect()).map(|objection| objection.to_string())
    }

    /// The gate `keys`, which is there only while it is closed.
    pub(super) fn keys_gate(&self) -> Option<Gate> {
        let other = self.durable.primary.other();
        self.named(other, self.unfit[other.index()].iter().collect()).map(|reason| Gate::new("keys", Err(reason)))
    }

    fn named(&self, side: Side, found: Vec<(&Arc<str>, &String)>) -> Option<Objection> {
        if found.is_empty() {
            return None;
        }
        let first: Vec<_> = found.iter().take(NAMED).map(|(key, reason)| format!("{key:?} ({reason})")).collect();
        let more = match found.len().saturating_sub(NAMED) {
            0 => String::new(),
            more => format!(", and {more} more"),
        };
        let store = self.config.kind(side);
        Some(Objection::UnfitKeys { store, keys: found.len(), such_as: first.join(", ") + &more })
    }
}
