//! Known values: for each ring and shard table, the merge of everything that this node delivered to readers or
//! acknowledged to writers. Application values are not kept.
//!
//! Reads are merged with the known value, so that no reader regresses after a flip. A flip also copies the known values
//! to the new primary. `removals` takes out the ring entries that the primary has removed.

use std::sync::Arc;

use super::outbox::Reason;
use super::{Shared, Signal};
use crate::clock::Now;
use crate::kv::Value;
use crate::migration::model::config::side::Side;
use crate::migration::model::merge::{PRUNE_INTERVAL, without_expired_tombstones};
use crate::migration::model::values::is_membership;
use crate::ring::merge::future_timestamps;

impl Shared {
    /// Returns whether the key is known to hold a ring or the claims of a shard table.
    pub(crate) fn is_membership(&self, key: &str) -> bool {
        self.config.rings.contains_key(key) || self.durable.known.contains_key(key)
    }

    /// Records a value that was read from `side` and delivered to a reader.
    pub(crate) fn delivered(&mut self, key: &Arc<str>, side: Side, value: Option<Value>, now: Now) {
        let primary = self.durable.primary;
        // After a flip, an observer shows only the new primary's data.
        if self.config.observer && side != primary {
            return;
        }
        let Some(value) = value else {
            if side == primary {
                self.forget(key);
            }
            return;
        };
        let Some(new) = self.remember(key, &value, now) else { return };
        if side != primary {
            // A reader saw this in the old primary after the flip, so the new primary must catch up.
            self.enqueue(primary, key, &new, Reason::Owed, now);
        } else if let Some(to) = self.carry_over_to {
            self.enqueue(to, key, &new, Reason::CarryOver, now);
        }
    }

    /// Returns the ring's writes that are still queued for the primary, which a read there would miss.
    pub(crate) fn queued_for_primary(&self, key: &str, side: Side, now: Now) -> Option<Value> {
        let outbox = &self.durable.outbox[side.index()];
        if side == self.durable.primary && !outbox.deletes(key) {
            outbox.pending(key, now).filter(is_membership)
        } else {
            None
        }
    }

    /// Merges `value` into the key's known value. Returns the part that was new.
    pub(crate) fn remember(&mut self, key: &Arc<str>, value: &Value, now: Now) -> Option<Value> {
        // Signal even if nothing is new, because the key is now known to exist.
        self.signal(Signal::KeySeen(key.clone()));
        if !self.durable.known.contains_key(key) {
            self.check_in_use(key);
        }
        if !is_membership(value) {
            return None;
        }
        let corrections = &self.durable.corrections;
        let visible = corrections.without_hidden(key, value);
        let value = visible.as_ref().unwrap_or(value);
        let merged = match self.durable.known.get(key) {
            None => Some((value.clone(), value.clone())),
            Some(known) => match future_timestamps::merge(known, value, now) {
                Ok(merged) => merged.change.map(|change| (merged.value, change)),
                Err(_) => Some((value.clone(), value.clone())),
            },
        };
        let (all, new) = merged?;
        let all = corrections.applied(key, &all).unwrap_or(all);
        self.durable.known.insert(key.clone(), all);
        Some(new)
    }

    /// Forgets a key that is absent from the primary. Returns whether it was known.
    pub(crate) fn forget(&mut self, key: &Arc<str>) -> bool {
        if let Some(to) = self.carry_over_to {
            self.durable.outbox[to.index()].drop_carry_over(Some(key));
        }
        self.forget_unstorable(key);
        self.durable.known.remove(key).is_some()
    }

    /// Forgets a key after a confirmed local delete.
    pub(crate) fn forget_deleted(&mut self, key: &Arc<str>) {
        self.forget_unstorable(key);
        self.durable.known.remove(key);
        self.signal(Signal::Deleted(key.clone()));
    }

    /// Periodically removes expired tombstones from the known values.
    pub(crate) fn prune(&mut self, now: Now) {
        let ttl = self.config.tombstone_ttl;
        let durable = &mut self.durable;
        if now.mono.saturating_duration_since(self.pruned) < PRUNE_INTERVAL {
            return;
        }
        self.pruned = now.mono;
        let pruned = |known: &Value| without_expired_tombstones(known, ttl, now);
        let changed: Vec<_> =
            durable.known.iter().filter_map(|(key, known)| Some((key.clone(), pruned(known)?))).collect();
        for (key, value) in changed {
            durable.known.insert(key, value);
        }
    }
}
