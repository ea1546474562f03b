//! The part of a queue that decides when a broadcast is announced, and keeps it for the requests that follow.
//!
//! An announcement counts as a transmission. While some recipient needs whole messages, a broadcast takes up its whole
//! length in every packet, even if only its announcement is sent. The queue then drains at the same pace as without
//! announcements, and that recipient gets the same share of the transmissions.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::{Broadcast, Rank, TransmitQueue};
use crate::wire::compact::ANNOUNCEMENT_LEN;

/// Maximum number of broadcasts that a queue keeps after their last transmission.
const MAX_KEPT: usize = 16_384;

/// How a queue announces its broadcasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Announcing {
    /// The number of a broadcast's first transmissions that carry it whole to every member.
    pub(crate) whole_transmits: u32,
    /// Whether every recipient accepts announcements.
    pub(crate) is_unanimous: bool,
}

/// The broadcasts that members may request.
#[derive(Debug, Default)]
pub(super) struct Offers {
    /// `None` if every broadcast is sent whole.
    announcing: Option<Announcing>,
    /// The slot of each update that has been announced.
    by_update: BTreeMap<u64, u64>,
    /// The slots that are no longer transmitted, oldest first. Some may have been dropped since.
    kept: VecDeque<u64>,
    /// The number of `kept` slots that the next expiry drops.
    expiring: usize,
}

impl Offers {
    /// Returns the id with which `item` is announced after this many transmissions, or `None` if it is sent whole.
    pub(super) fn id_after(&self, transmits: u32, item: &impl Broadcast) -> Option<u64> {
        item.update_id().filter(|_| self.announcing.is_some_and(|announcing| transmits >= announcing.whole_transmits))
    }

    /// Returns the rank of `item` after this many transmissions.
    pub(super) fn rank(&self, transmits: u32, item: &impl Broadcast, id: u64) -> Rank {
        let len = item.message().len();
        let is_unanimous = self.announcing.is_some_and(|announcing| announcing.is_unanimous);
        let is_only_announced = is_unanimous && self.id_after(transmits, item).is_some();
        Rank::new(transmits, if is_only_announced { ANNOUNCEMENT_LEN } else { len }, len, id)
    }

    pub(super) fn record(&mut self, update: u64, id: u64) {
        self.by_update.insert(update, id);
    }

    /// Returns whether the slot `id`, which holds `item`, has been announced.
    fn has(&self, item: &impl Broadcast, id: u64) -> bool {
        item.update_id().is_some_and(|update| self.by_update.get(&update) == Some(&id))
    }

    pub(super) fn forget(&mut self, item: &impl Broadcast, id: u64) {
        if let Some(update) = item.update_id().filter(|_| self.has(item, id)) {
            self.by_update.remove(&update);
        }
    }
}

impl<T: Broadcast> TransmitQueue<T> {
    /// Changes how the broadcasts are announced, including the queued ones.
    pub(crate) fn set_announcing(&mut self, announcing: Option<Announcing>) {
        if std::mem::replace(&mut self.offers.announcing, announcing) == announcing {
            return;
        }
        for rank in std::mem::take(&mut self.order) {
            self.enqueue(rank.id(), rank.transmits);
        }
    }

    /// Returns the message of an announced update, unless a removal has since affected its content.
    pub(crate) fn offered(&self, update: u64) -> Option<&Bytes> {
        let slot = self.slots.get(self.offers.by_update.get(&update)?)?;
        (!slot.item.is_outdated()).then(|| slot.item.message())
    }

    /// Ends the transmissions of a broadcast. Keeps it for requests if it has been announced.
    pub(super) fn finish(&mut self, id: u64) {
        let Some(slot) = self.slots.get_mut(&id).filter(|slot| !slot.is_finished) else { return };
        if !self.offers.has(&slot.item, id) {
            return self.drop(id);
        }
        slot.is_finished = true;
        self.order.remove(&slot.rank);
        self.waiting -= slot.item.message().len();
        self.offers.kept.push_back(id);
        if self.offers.kept.len() > MAX_KEPT {
            self.drop_oldest_kept();
        }
    }

    /// Drops the oldest broadcast that is only kept for requests. Returns `false` if there is none.
    pub(crate) fn drop_oldest_kept(&mut self) -> bool {
        let Some(id) = self.offers.kept.pop_front() else { return false };
        self.offers.expiring = self.offers.expiring.saturating_sub(1);
        self.drop(id);
        true
    }

    /// Drops the broadcasts that were already kept at the previous call. Returns whether the queue still holds any.
    pub(crate) fn expire_kept(&mut self) -> bool {
        while self.offers.expiring > 0 && self.drop_oldest_kept() {}
        self.offers.expiring = self.offers.kept.len();
        !self.slots.is_empty()
    }
}
