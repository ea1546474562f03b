//! Old deletes: deleted keys whose content was dropped. They count towards `max_keys`, and give way to new keys.

use std::sync::Arc;

use super::Retention;
use crate::clock::Now;
use crate::kv::codec::KeyCodec;
use crate::kv::gossip::merge::outcome::Outcome;
use crate::kv::gossip::state::Origin;
use crate::kv::gossip::state::liveness::Liveness;
use crate::kv::gossip::state::slot::Slot;
use crate::kv::gossip::state::stored::new_key;
use crate::kv::gossip::{GossipStore, Output};
use crate::kv::value::{NoContent, Value};

impl Retention<'_> {
    /// Returns `true` if this delete is kept for the window. One with a future timestamp is not, because it would not
    /// expire.
    pub(crate) fn keeps_delete(&self, unix_secs: i64, codec: &KeyCodec, delete: Liveness) -> bool {
        let latest = self.latest_time(unix_secs);
        self.keeps_removals(codec) && (self.contents.lock().ledger.delete_horizon..=latest).contains(&delete.secs())
    }

    /// Announces the horizon of deleted keys if a peer still offers a delete from before it.
    pub(crate) fn announce_horizon_after(&self, delete: Liveness) {
        let mut state = self.contents.lock();
        let horizon = state.ledger.delete_horizon;
        if (state.fleet.announced_horizon..horizon).contains(&delete.secs()) {
            state.fleet.announced_horizon = horizon;
            state.outputs.push_back(Output::DeleteHorizon { unix_secs: horizon });
        }
    }

    /// Returns `true` for a delete that has expired and is not kept for the removal window.
    pub(crate) fn is_forgotten(&self, now: Now, codec: &KeyCodec, delete: Liveness) -> bool {
        delete.expired(now, self.config.obsolete_timeout) && !self.keeps_delete(now.unix_secs(), codec, delete)
    }
}

impl GossipStore {
    /// Stores a delete without content. The key must be deleted already, or unknown.
    pub(crate) fn keep_delete(
        &mut self,
        now: Now,
        key: &str,
        codec: Arc<KeyCodec>,
        delete: Liveness,
        origin: Origin,
    ) -> Outcome {
        let mut stored = new_key(codec, Value::new(NoContent), delete);
        stored.settled = true;
        stored.retained.removed_at = now.unix_secs();
        let mut state = self.contents.lock();
        state.last_version += 1;
        stored.version = state.last_version;
        let name = state.entries.name(key);
        drop(state);

        self.digests.record_write(&name, &stored.codec, &stored.value, true);
        let slot = Slot::smallest(name, stored);
        let mut state = self.contents.lock();
        let replaced = state.put(&slot);
        match &replaced {
            Some(replaced) => state.tombstones.purged(key, replaced.tombstones()),
            None => self.stats.deleted_keys += 1,
        }
        state.sweep_by(self.config.sweep_interval().map(|interval| now.mono + interval));
        drop(state);

        let limit = self.config.max_keys.saturating_add(self.contents.lock().internal.keys);
        if !origin.is_trusted && !self.limit_keys(now, limit) {
            self.purge(key);
            return Outcome::Unchanged;
        }
        Outcome::Changed
    }

    /// Drops old deletes, oldest first, until at most `limit` keys remain. Returns `false` if there are too few.
    pub(crate) fn limit_keys(&mut self, now: Now, limit: usize) -> bool {
        while self.contents.lock().entries.len() > limit {
            if !self.drop_oldest_delete(now, i64::MAX) {
                return false;
            }
            // The new horizon covers the other deletes of the same second.
            self.contents.lock().sweep_by(Some(now.mono));
        }
        true
    }

    /// Drops one old delete that is no longer kept. Returns `false` if there is none.
    pub(crate) fn expire_oldest_delete(&mut self, now: Now) -> bool {
        // Times are in the future after this node's clock was set back.
        let latest = now.unix_secs().saturating_add_unsigned(self.config.max_clock_skew.as_secs());
        let latest_delete = self.retention().latest_time(now.unix_secs());
        let mut state = self.contents.lock();
        if state.ledger.delete_horizon > latest {
            state.ledger.delete_horizon = 0;
            state.outputs.push_back(Output::DeleteHorizon { unix_secs: 0 });
        }
        let in_future = state.ledger.deletes.last().filter(|(secs, _)| *secs > latest_delete).cloned();
        let horizon = state.ledger.delete_horizon;
        drop(state);

        if let Some((_, key)) = in_future {
            self.purge(&key);
            return true;
        }
        self.drop_oldest_delete(now, horizon.max(self.retention().expires_before(now)))
    }

    /// Drops the oldest delete if it is from before `before`. Returns whether it did.
    fn drop_oldest_delete(&mut self, now: Now, before: i64) -> bool {
        let oldest = self.contents.lock().ledger.deletes.first().cloned();
        let Some((secs, key)) = oldest.filter(|(secs, _)| *secs < before) else { return false };
        let stored =
            self.contents.lookup(&key).filter(|stored| stored.liveness.expired(now, self.config.obsolete_timeout));
        let Some(stored) = stored else { return false };

        self.retention().record_drop(now, &key, &stored.codec, true, secs + 1);
        self.purge(&key);
        let ledger = &mut self.contents.lock().ledger;
        ledger.delete_horizon = ledger.delete_horizon.max(secs + 1);
        true
    }
}
