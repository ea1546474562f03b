//! Deletes of keys.
//!
//! A deleted value gives up its content at once, so that its room is free. It keeps the content until the delete is old
//! only if some member [merges old content](super::recreation), or if the delete could not be sent without it.

use bytes::Bytes;

use super::combine::Merged;
use super::commit::{CommitError, Committed};
use super::order::delete_time;
use super::outcome::Limit;
use crate::clock::Now;
use crate::kv::codec::{Codec as _, KeyCodec};
use crate::kv::gossip::GossipStore;
use crate::kv::gossip::state::Origin;
use crate::kv::gossip::state::liveness::Liveness;
use crate::kv::gossip::state::stored::{Stored, new_key};
use crate::kv::pair::check_key;
use crate::kv::store::StoreError;
use crate::kv::value::{NoContent, Value};

impl GossipStore {
    /// Deletes a key. The delete is broadcast even if the key is unknown or deleted here, because another node may have
    /// just created it.
    ///
    /// # Errors
    /// Returns [`StoreError::Type`] or [`StoreError::Panicked`] if the stored value fails to encode (a codec bug) and
    /// the codec has no [empty](crate::kv::Codec::empty) value to substitute. Returns [`StoreError::Refused`] if the
    /// key limit leaves no room to record the delete.
    pub fn delete(&mut self, now: Now, key: &str) -> Result<(), StoreError> {
        self.delete_dated(now, key, |content| delete_time(content, now))
    }

    /// Deletes a key. For an application's value, `time` dates the delete, given the content that this node holds.
    pub(super) fn delete_dated(
        &mut self,
        now: Now,
        key: &str,
        time: impl FnOnce(&Value) -> i64,
    ) -> Result<(), StoreError> {
        let Some(mut stored) = self.contents.begin_operation(key).or_else(|| self.without_content(key)) else {
            return Ok(());
        };
        let earlier = stored.liveness;
        stored.liveness = match stored.codec.holds_values() {
            true => earlier.deleted_at(time(&stored.value)),
            false if earlier.deleted => earlier,
            false => earlier.deleted(now),
        };
        if stored.liveness == earlier {
            return Ok(());
        }
        if stored.is_old_delete() {
            let liveness = stored.liveness;
            stored = self.without_content(key).map_or(stored, |empty| Stored { liveness, ..empty });
        }

        let mut merged = Merged::whole(stored.value.clone());
        // The peers got the content with the first delete.
        if let Some(empty) = earlier.deleted.then(|| stored.codec.empty()).flatten() {
            merged.change = empty;
        }
        let encoded = stored.is_old_delete().then(Default::default);
        let committed = match self.commit(now, key, stored.clone(), merged, encoded, Origin::LOCAL) {
            // A value that fails to encode must still be deletable, so send the delete with an empty value.
            Err(error @ (CommitError::Encode | CommitError::Panicked(_))) => match stored.codec.empty() {
                Some(empty) => self.commit(now, key, stored, Merged::whole(empty), None, Origin::LOCAL),
                None => Err(error),
            },
            committed => committed,
        };
        committed.map_err(|error| error.into_store_error(key, &self.config))?;
        self.settle_keyless(now, key);
        Ok(())
    }

    /// Commits a deleted key. A new delete does not fail for the size of its content.
    pub(super) fn commit_delete(
        &mut self,
        now: Now,
        key: &str,
        next: Stored,
        merged: Merged,
        encoded: Option<Bytes>,
        origin: Origin,
    ) -> Result<Committed, CommitError> {
        if self.drops_content(now, &next.codec, next.liveness)
            && let Some(placeholder) = self.placeholder(now, &next.codec, next.liveness)
        {
            return self.commit_beyond_limit(now, key, Stored { own: None, ..next }, placeholder, origin);
        }

        let error = match self.commit_value(now, key, next.clone(), merged, encoded, origin) {
            Err(error @ CommitError::Exceeds(Limit::Bytes | Limit::Value { .. })) => error,
            committed => return committed,
        };
        let value = match self.contents.lookup(key) {
            Some(earlier) => (earlier.liveness != next.liveness).then_some(earlier.value),
            None => self.placeholder(now, &next.codec, next.liveness),
        };
        self.commit_beyond_limit(now, key, next, value.ok_or(error)?, origin)
    }

    /// Commits a delete with a placeholder or the key's earlier content, however full the store is.
    fn commit_beyond_limit(
        &mut self,
        now: Now,
        key: &str,
        next: Stored,
        value: Value,
        origin: Origin,
    ) -> Result<Committed, CommitError> {
        let encoded = value.is::<NoContent>().then(Bytes::new);
        let next = Stored { value: value.clone(), ..next };
        self.commit_value(now, key, next, Merged::whole(value), encoded, Origin { ceiling: Some(usize::MAX), ..origin })
    }

    /// Returns `true` if a key with this delete holds only a placeholder.
    pub(super) fn drops_content(&self, now: Now, codec: &KeyCodec, delete: Liveness) -> bool {
        codec.holds_values() && self.all_discard(codec) && self.placeholder(now, codec, delete).is_some()
    }

    /// Returns a value that can stand for the content of a deleted key. Peers accept a delete without any value only
    /// if they keep it for the removal window.
    fn placeholder(&self, now: Now, codec: &KeyCodec, delete: Liveness) -> Option<Value> {
        let is_kept = || self.retention().keeps_delete(now.unix_secs(), codec, delete);
        codec.empty().or_else(|| is_kept().then(|| Value::new(NoContent)))
    }

    /// Returns the state to delete for a key whose content is unknown. Returns `None` if the key is invalid, or if its
    /// codec has no empty value and some peer needs one.
    fn without_content(&self, key: &str) -> Option<Stored> {
        check_key(key).ok()?;
        let codec = self.codecs.of_key(key)?;
        let value = codec.empty().or_else(|| self.retention().keeps_removals(&codec).then(|| Value::new(NoContent)))?;
        Some(new_key(codec, value, Liveness::default()))
    }
}
