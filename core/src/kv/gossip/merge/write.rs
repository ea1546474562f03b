//! Local writes.

use std::sync::Arc;
use std::time::Duration;

use super::combine;
use super::commit::{CommitError, Committed};
use super::outcome::Limit;
use super::removals::entries::removes_part;
use crate::clock::Now;
use crate::kv::codec::{Codec, KeyCodec};
use crate::kv::gossip::state::Origin;
use crate::kv::gossip::state::keyless::Keyless;
use crate::kv::gossip::state::liveness::Liveness;
use crate::kv::gossip::state::stored::{Stored, new_key};
use crate::kv::gossip::{GossipConfig, GossipStore, Output};
use crate::kv::pair::MAX_VALUE_LEN;
use crate::kv::store::{CasOutcome, StoreError, StoreName};
use crate::kv::value::{TypeMismatch, Value};

impl GossipStore {
    /// Writes the value that a compare-and-swap has returned. Removing absent entries counts as no change.
    pub(crate) fn write_whole(
        &mut self,
        now: Now,
        key: &str,
        codec: Arc<KeyCodec>,
        stored: Option<Stored>,
        new: &Value,
    ) -> Result<CasOutcome, StoreError> {
        let is_missing = stored.as_ref().is_none_or(|stored| stored.liveness.deleted);
        if is_missing && codec.holds_values() && new.removes_only_absent(None, now) {
            // A value of another type must fail as it does in a key that exists.
            codec.encode(new).map_err(|error| CommitError::from(error).into_store_error(key, &self.config))?;
            let stored = self.merge_keyless(now, key, &codec, Some(new.clone()), Origin::LOCAL);
            stored.map_err(|_| CommitError::Encode.into_store_error(key, &self.config))?;
            return Ok(CasOutcome::Unchanged);
        }

        match self.write(now, key, codec, stored, new, combine::replaced)? {
            Some(Committed { change, is_invisible: true, .. }) => {
                self.contents.lock().outputs.push_back(Output::Amended { key: key.into(), change });
                Ok(CasOutcome::Unchanged)
            }
            committed => Ok(Committed::outcome(committed)),
        }
    }

    /// Creates a missing or deleted key with a value that has no entries. Leaves an existing key as it is.
    ///
    /// # Errors
    /// As for [`GossipStore::join`].
    pub fn create_empty(&mut self, now: Now, key: &str, empty: &Value) -> Result<(), StoreError> {
        let codec = self.codec(key, "a join")?;
        let mut value = empty.clone();
        let next = match self.contents.begin_operation(key) {
            None => {
                let purged = Liveness::purged(self.contents.lock().purged_ahead);
                let mut next = new_key(codec.clone(), empty.clone(), purged.created(now, &codec));
                self.retention().restore_cutoff(now, key, &mut next);
                next
            }
            Some(stored) if stored.liveness.deleted => {
                let liveness = stored.liveness.created(now, &codec).merge(stored.liveness, &codec);
                if self.all_discard(&codec) || stored.is_old_delete() {
                    Stored { codec, ..stored }.restarted(liveness, now)
                } else {
                    // Some peers merge the old entries, so each needs a tombstone.
                    let emptied = combine::replaced(&*codec, &stored.value, empty, now);
                    let emptied = emptied.map_err(|error| StoreError::of_value(key, error))?;
                    value = emptied.map_or_else(|| stored.value.clone(), |merged| merged.value);
                    Stored { codec, liveness, ..stored }
                }
            }
            Some(_) => return Ok(()),
        };
        self.commit(now, key, next, combine::Merged::whole(value), None, Origin::LOCAL)
            .map_err(|error| error.into_store_error(key, &self.config))?;
        self.settle_keyless(now, key);
        Ok(())
    }

    /// Performs a local write. `combine` merges the value into an existing key.
    pub(crate) fn write(
        &mut self,
        now: Now,
        key: &str,
        codec: Arc<KeyCodec>,
        stored: Option<Stored>,
        incoming: &Value,
        combine: combine::Combine,
    ) -> Result<Option<Committed>, StoreError> {
        let rules = codec.clone();
        let mut next = match &stored {
            Some(stored) => Stored { codec, ..stored.clone() },
            None => new_key(codec, incoming.clone(), Liveness::default()),
        };
        let created_at = || creation_time(self.contents.keyless(key), incoming, now);
        let merged = match &stored {
            None => {
                // Timestamp the creation, so that an in-flight delete of an earlier key of this name cannot remove it.
                let purged = Liveness::purged(self.contents.lock().purged_ahead);
                next.liveness = purged.created(created_at(), &rules);
                self.retention().restore_cutoff(now, key, &mut next);
                combine::first(&*rules, incoming, now)
            }
            Some(stored) if stored.liveness.deleted => {
                next.liveness = stored.liveness.created(created_at(), &rules).merge(stored.liveness, &rules);
                if self.all_discard(&rules) || stored.is_old_delete() {
                    next = next.restarted(next.liveness, now);
                    combine::first(&*rules, incoming, now)
                } else {
                    combine::recreated(&*rules, &stored.value, incoming, now)
                }
            }
            Some(_) => self.retention().combine_past_tombstones(now, key, &mut next, incoming, combine),
        };
        let merged = merged.map_err(|error| StoreError::of_value(key, error))?;
        let expired = self.retention().expired_before(now, &next);
        // A removal may carry a timestamp from another node's clock, so it may have expired already.
        let merged =
            merged.and_then(|merged| merged.without_expired(stored.as_ref().map(|stored| &stored.value), expired));
        let Some(merged) = merged else { return Ok(None) };
        let ceiling =
            self.memory.ceiling.filter(|ceiling| rules.holds_values() && ceiling.bytes < self.config.max_bytes);
        let origin = Origin { ceiling: ceiling.map(|ceiling| ceiling.bytes), ..Origin::LOCAL };
        let committed = self.commit(now, key, next, merged, None, origin).map_err(|error| match (error, ceiling) {
            (CommitError::Exceeds(Limit::Bytes), Some(ceiling)) => refused(key.to_owned(), ceiling.reason()),
            (error, _) => error.into_store_error(key, &self.config),
        })?;
        if stored.is_none_or(|stored| stored.liveness.deleted) {
            self.settle_keyless(now, key);
        }
        Ok(Some(committed))
    }
}

/// Returns the time for a key's creation. It follows the `keyless` tombstones that would otherwise remove a part of
/// `written`, because this node has seen them, whatever the clocks say.
fn creation_time(keyless: Option<Keyless>, written: &Value, now: Now) -> Now {
    let Some(keyless) = keyless.filter(|keyless| removes_part(&keyless.tombstones, written, now)) else { return now };
    let after = Duration::from_millis(keyless.latest_micros.unsigned_abs() / 1000 + 1);
    Now { unix: now.unix.max(after), ..now }
}

impl CommitError {
    /// Returns the error for the writer of `key`.
    pub(super) fn into_store_error(self, key: &str, config: &GossipConfig) -> StoreError {
        let store = StoreName::MEMBERLIST;
        let key = key.to_owned();
        match self {
            Self::Encode => StoreError::Type { key, source: TypeMismatch },
            Self::Unreadable(error) => StoreError::of_write_check(&key, &error),
            Self::Panicked(source) => StoreError::Panicked { key, source },
            Self::Exceeds(Limit::Value { size }) => StoreError::TooLarge { store, key, size, limit: MAX_VALUE_LEN },
            Self::Exceeds(limit) => refused(key, limit.reason(config)),
        }
    }
}

const fn refused(key: String, reason: String) -> StoreError {
    StoreError::Refused { store: StoreName::MEMBERLIST, operation: "the write", key, reason }
}
