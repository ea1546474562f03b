//! Keeps the content of a deleted key out of the key that is created after it.
//!
//! A recreated key carries the time of the delete that it follows, its [cutoff](Liveness::cutoff). A replica discards
//! the content of every copy that was created up to that time, even if it missed the delete. Copies created later are
//! merged, whether or not their creators knew of the delete. [`order`](super::order) refines both rules.
//!
//! Rings have no cutoff, because dskit members write them too. Members that ignore the cutoff send the old content
//! back. In both cases a recreation also gives each old entry a tombstone, as far as its type has them.

use super::combine::{self, Merged};
use super::removals::Retention;
use crate::clock::Now;
use crate::kv::codec::{Codec, KeyCodec};
use crate::kv::gossip::GossipStore;
use crate::kv::gossip::state::Origin;
use crate::kv::gossip::state::liveness::Liveness;
use crate::kv::gossip::state::slot::Slot;
use crate::kv::gossip::state::stored::{Stored, new_key};
use crate::kv::store::{StoreError, StoreKind};
use crate::kv::value::{Value, ValueError};

/// The members that may merge the old content of a recreated key instead of discarding it. If there are several kinds,
/// the greatest applies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum MergingPeers {
    /// There are no such members.
    #[default]
    None,
    /// Other programs, which do not receive Annulus-only values.
    Foreign,
    /// Annulus members whose trailer reports no stores, as with `compact_gossip: false` and `own_types_to_all`.
    Annulus,
}

impl Retention<'_> {
    /// Keeps a purged delete for [`Self::restore_cutoff`], unless the key's type is known not to need it.
    pub(super) fn remember_cutoff(&self, key: &str, purged: &Slot) {
        let codec = purged.route().clone().for_key(key);
        if codec.holds_values() && codec.empty().is_none_or(|empty| !empty.is_last_writer_wins()) {
            self.contents.lock().purged_deletes.insert(key.into(), purged.liveness());
        }
    }

    /// Gives a new key the cutoff of an earlier delete that this node has purged.
    ///
    /// A last-writer-wins value needs none, because its old entries cannot hide new ones. A delete that is still in the
    /// future does not count, because it would discard the creations of nodes with correct clocks.
    pub(super) fn restore_cutoff(&self, now: Now, key: &str, new: &mut Stored) {
        let Some(delete) = self.contents.lock().purged_deletes.get(key) else { return };
        let is_earlier = new.liveness.follows(delete) && delete.expired(now, self.config.obsolete_timeout);
        if is_earlier && !new.value.is_last_writer_wins() {
            new.liveness = new.liveness.merge(delete, &new.codec);
        }
    }
}

impl GossipStore {
    /// Sets which members merge the old content of a recreated key.
    pub fn set_merging_peers(&mut self, peers: MergingPeers) {
        if std::mem::replace(&mut self.merging_peers, peers) != peers {
            let state = self.contents.lock();
            let recreated = state.entries.iter().filter(|(_, slot)| slot.liveness().cutoff > 0);
            recreated.for_each(|(key, _)| self.digests.mark_changed(key));
        }
    }

    /// Implements [`Store::replace`](crate::kv::Store::replace) as a delete and a recreation in one step.
    ///
    /// # Errors
    /// As for [`GossipStore::cas`]. Also returns [`StoreError::Refused`] if the key is a ring or has [`MergingPeers`],
    /// and no ordinary write results in `value`.
    pub fn replace(&mut self, now: Now, key: &str, version: u64, value: Option<&Value>) -> Result<bool, StoreError> {
        let stored =
            self.contents.begin_operation(key).filter(|stored| !stored.liveness.deleted && stored.version == version);
        let Some(stored) = stored else { return Ok(false) };
        let Some(value) = value else { return self.delete(now, key).map(|()| true) };
        let codec = self.codec(key, "a replacement")?;
        if self.all_discard(&codec) {
            let next = Stored { codec, ..stored.restarted(stored.liveness.replaced(now, &stored.codec), now) };
            let committed = self.commit(now, key, next, Merged::whole(value.clone()), None, Origin::LOCAL);
            committed.map_err(|error| error.into_store_error(key, &self.config))?;
            self.settle_keyless(now, key);
            return Ok(true);
        }
        if !can_write(&*codec, &stored.value, value, now).map_err(|error| StoreError::of_value(key, error))? {
            let reason = "the old content would be merged back, because the key is a ring or a member runs another \
                          program or does not announce its capabilities";
            return Err(StoreError::refused(StoreKind::Memberlist, "a replacement", key, reason));
        }
        self.write(now, key, codec, Some(stored), value, combine::replaced).map(|_| true)
    }

    /// Returns `true` if every member that receives values of this codec honours their cutoff.
    pub(crate) fn all_discard(&self, codec: &KeyCodec) -> bool {
        let tolerated =
            if self.config.is_annulus_only(&codec.route) { MergingPeers::Foreign } else { MergingPeers::None };
        !codec.goes_first() && self.merging_peers <= tolerated
    }
}

impl Stored {
    /// Returns `true` if the key has content, and keeps it when its liveness becomes `latest`.
    pub(crate) fn survives(&self, latest: Liveness) -> bool {
        !self.is_old_delete() && !latest.discards(self.liveness)
    }

    /// Returns the state to commit new content to, without any record of the old content.
    pub(crate) fn restarted(&self, liveness: Liveness, now: Now) -> Self {
        let new = new_key(self.codec.clone(), self.value.clone(), liveness);
        Self { tombstones: self.tombstones, discarded_at: Some(now), ..new }
    }

    /// Returns the value to send in order to repeat an earlier `change`. If the change was discarded since, that is the
    /// current value, because the change would pass for new content.
    pub(crate) fn repeatable<'a>(&'a self, change: &'a Value) -> &'a Value {
        let is_held = |now| matches!(combine::merged(&*self.codec, &self.value, change, now), Ok(None));
        if self.discarded_at.is_none_or(is_held) { change } else { &self.value }
    }
}

/// Returns `true` if writing `new` over `stored` leaves exactly the live content of `new`.
fn can_write(codec: &dyn Codec, stored: &Value, new: &Value, now: Now) -> Result<bool, ValueError> {
    let written = combine::replaced(codec, stored, new, now)?;
    let written = written.as_ref().map_or(stored, |merged| &merged.value);
    let written = written.try_without_tombstones(None)?.0;
    let new = new.try_without_tombstones(None)?.0;
    Ok(written.join(&new, now)?.change.is_none() && new.join(&written, now)?.change.is_none())
}
