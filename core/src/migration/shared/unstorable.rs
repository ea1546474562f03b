//! Unstorable keys: names that one of the two stores can never hold, such as `a//b` in Consul.
//!
//! Retrying such a key would never succeed, so local writes to it are rejected while two stores are configured. An
//! existing one is kept out of the outbox and listed in the `keys` gate until it is deleted. It also blocks any flip
//! if this node has returned it to a caller.

use std::sync::Arc;

use super::Shared;
use crate::escape::quoted;
use crate::kv::StoreError;
use crate::migration::model::config::side::Side;
use crate::migration::model::event::MigrationEvent;
use crate::migration::model::objection::Objection;
use crate::migration::model::status::MAX_LISTED_KEYS;
use crate::wording::list;

/// Maximum number of unstorable keys tracked per store. The limit is needed because other writers can create any number
/// of them. A gate lists only three.
const MAX_UNSTORABLE_KEYS: usize = 1000;

impl Shared {
    /// Returns whether `side` can never hold `key`. If so, records and reports the key.
    pub(crate) fn check_unstorable(&mut self, side: Side, key: &Arc<str>) -> bool {
        let Some(reason) = self.config.keys.refusal(side, key) else { return false };
        let found = &mut self.unstorable[side.index()];
        if found.len() < MAX_UNSTORABLE_KEYS && found.insert(key.clone(), reason.clone()).is_none() {
            let store = self.config.name(side);
            let reason = format!("{store} cannot store this key: {reason}; delete or rename it");
            self.event(MigrationEvent::KeyNotCopied { key: key.to_string(), reason });
        }
        true
    }

    /// Records that a caller uses the key, so that it blocks a flip to a store that cannot hold it.
    pub(crate) fn check_in_use(&mut self, key: &Arc<str>) {
        for side in [Side::A, Side::B] {
            if self.check_unstorable(side, key) && self.durable.unstorable_in_use.len() < MAX_UNSTORABLE_KEYS {
                self.durable.unstorable_in_use.insert(key.clone(), ());
            }
        }
    }

    /// Returns the error for a write to `key` if either store cannot hold it.
    pub(crate) fn unstorable_error(&self, key: &str) -> Option<StoreError> {
        [Side::A, Side::B].into_iter().find_map(|side| {
            let reason = self.config.keys.refusal(side, key)?;
            let reason =
                format!("the key is not valid in that store ({reason}); during a migration both stores must accept it");
            Some(StoreError::refused(self.config.name(side), "write", key, reason))
        })
    }

    /// Stops tracking a key that no longer exists.
    pub(crate) fn forget_unstorable(&mut self, key: &str) {
        self.durable.unstorable_in_use.remove(key);
        for found in &mut self.unstorable {
            found.remove(key);
        }
    }

    /// Rebuilds the secondary's list of unstorable keys from a full listing of the primary.
    pub(crate) fn rebuild_unstorable<'a>(&mut self, keys: impl Iterator<Item = &'a Arc<str>>) {
        let other = self.durable.primary.other();
        let before = std::mem::take(&mut self.unstorable[other.index()]);
        for key in keys {
            if let Some(reason) = self.config.keys.refusal(other, key)
                && self.unstorable[other.index()].len() < MAX_UNSTORABLE_KEYS
            {
                if before.contains_key(key) {
                    self.unstorable[other.index()].insert(key.clone(), reason);
                } else {
                    self.check_unstorable(other, key);
                }
            }
        }
    }

    /// Describes the keys that this node has returned to callers and that `side` cannot hold.
    pub(crate) fn describe_unstorable(&self, side: Side) -> Option<String> {
        let is_used = |key: &str| self.is_membership(key) || self.durable.unstorable_in_use.contains_key(key);
        let found = self.unstorable[side.index()].iter().filter(|(key, _)| is_used(key));
        self.unstorable_objection(side, found.collect()).map(|objection| objection.to_string())
    }

    /// Returns the objection of the `keys` gate, which exists only while it is closed.
    pub(crate) fn keys_objection(&self) -> Option<Objection> {
        let other = self.durable.primary.other();
        self.unstorable_objection(other, self.unstorable[other.index()].iter().collect())
    }

    fn unstorable_objection(&self, side: Side, found: Vec<(&Arc<str>, &String)>) -> Option<Objection> {
        if found.is_empty() {
            return None;
        }
        let such_as = list(found.iter().map(|(key, reason)| format!("{} ({reason})", quoted(key))), MAX_LISTED_KEYS);
        let store = self.config.name(side);
        Some(Objection::UnfitKeys { store, keys: found.len(), such_as })
    }
}
