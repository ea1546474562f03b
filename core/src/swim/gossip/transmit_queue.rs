//! A queue whose entries are each sent a limited number of times.
//!
//! Broadcasts are selected by fewest transmissions, then largest size that fits, then newest. A broadcast is dropped as
//! soon as newer ones cover all of its content.
//!
//! Source: memberlist v0.6.0, queue.go, `GetBroadcasts` and `queueBroadcast`, where one broadcast replaces another by
//! its name alone.

pub(in crate::swim) mod offers;

use std::cmp::Reverse;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use bytes::Bytes;

use self::offers::Offers;
use crate::wire::compact::ANNOUNCEMENT_LEN;

/// Approximate memory used by the name of one part of a broadcast, in bytes.
pub(super) const NAME_COST: usize = 64;

/// A message to be gossiped to all members.
pub(crate) trait Broadcast {
    /// Identifies one item of content, such as a member or an entry of a value.
    type Part: Ord + Clone;
    /// Returns the parts that this broadcast covers. Never empty.
    fn parts(&self) -> &[Self::Part];
    /// Returns an additional part that this broadcast supersedes.
    fn also_supersedes(&self) -> Option<Self::Part>;
    /// Returns the version. A broadcast never supersedes one with a higher version.
    fn version(&self) -> u64;
    /// Returns the encoded message.
    fn message(&self) -> &Bytes;
    /// Returns the id with which the message is announced, or `None` if it is always sent whole.
    fn update_id(&self) -> Option<u64> {
        None
    }
    /// Returns `true` if the message must be [rebuilt](Self::rebuild) before it is sent again.
    fn is_outdated(&self) -> bool {
        false
    }
    /// Brings the message up to date. Returns `false` if nothing is left to send.
    fn rebuild(&mut self) -> bool {
        true
    }
    /// Estimates the memory that the broadcast uses, in bytes.
    fn memory(&self) -> usize {
        self.message().len() + NAME_COST * self.parts().len()
    }
}

/// Send order: fewest transmissions first, then largest, then newest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    transmits: u32,
    /// The bytes that a transmission takes up in a packet: the length of the message, or that of its announcement.
    cost: Reverse<usize>,
    len: Reverse<usize>,
    id: Reverse<u64>,
}

impl Rank {
    const fn new(transmits: u32, cost: usize, len: usize, id: u64) -> Self {
        Self { transmits, cost: Reverse(cost), len: Reverse(len), id: Reverse(id) }
    }

    /// Returns the first possible rank with this many transmissions and a cost of up to `room` bytes.
    const fn first(transmits: u32, room: usize) -> Self {
        Self::new(transmits, room, usize::MAX, u64::MAX)
    }

    const fn cost(self) -> usize {
        self.cost.0
    }

    const fn len(self) -> usize {
        self.len.0
    }

    const fn id(self) -> u64 {
        self.id.0
    }
}

/// A queued broadcast.
#[derive(Debug)]
struct Slot<T> {
    rank: Rank,
    item: T,
    /// The number of this broadcast's parts that have not been superseded. The broadcast is dropped when this reaches
    /// zero.
    latest: usize,
    /// The members to which the broadcast was streamed.
    streamed_to: Vec<SocketAddr>,
    /// Whether the broadcast is no longer transmitted, and only kept for requests.
    is_finished: bool,
}

/// A broadcast that was selected to be sent.
#[derive(Clone, Debug)]
pub(crate) struct Transmission {
    pub(crate) message: Bytes,
    /// The bytes that are reserved for it in the packet.
    pub(crate) cost: usize,
    /// The id that members get in place of the message, if they accept announcements.
    pub(crate) update: Option<u64>,
    /// The members to which the broadcast was streamed before.
    pub(crate) streamed_to: Vec<SocketAddr>,
}

impl Transmission {
    /// Returns the length of the update, which follows the message's type byte.
    pub(crate) fn update_len(&self) -> u32 {
        u32::try_from(self.message.len().saturating_sub(1)).unwrap_or(u32::MAX)
    }
}

/// A broadcast that is too long for a packet, and the members to send it to.
#[derive(Debug)]
pub(crate) struct Oversized {
    pub(crate) transmission: Transmission,
    pub(crate) to: Vec<SocketAddr>,
}

/// A transmit-limited queue.
///
/// A broadcast is dropped once all of its parts are superseded. An index of the newest broadcast per part makes the
/// cost of a push proportional to its own parts, regardless of the number and size of the queued broadcasts.
#[derive(Debug)]
pub(crate) struct TransmitQueue<T: Broadcast> {
    /// The broadcasts that are still to be transmitted.
    order: BTreeSet<Rank>,
    /// The queued broadcasts, keyed by ID.
    slots: BTreeMap<u64, Slot<T>>,
    /// The ID of the newest queued broadcast for each part.
    newest: BTreeMap<T::Part, u64>,
    /// The superseded parts of the queued broadcasts, each with the ID of its broadcast.
    superseded: BTreeSet<(T::Part, u64)>,
    offers: Offers,
    next_id: u64,
    /// The highest cost of a transmission since the queue was last empty.
    longest: usize,
    /// Longer messages are streamed, however large a packet may be.
    max_in_packet: usize,
    /// Sum of the lengths of the messages that are still to be transmitted, in bytes.
    pub(crate) waiting: usize,
    /// Approximate memory use, in bytes.
    pub(crate) memory: usize,
}

impl<T: Broadcast> TransmitQueue<T> {
    pub(crate) fn new() -> Self {
        Self::streaming_above(usize::MAX)
    }

    pub(crate) fn streaming_above(max_in_packet: usize) -> Self {
        Self {
            max_in_packet,
            order: BTreeSet::new(),
            slots: BTreeMap::new(),
            newest: BTreeMap::new(),
            superseded: BTreeSet::new(),
            offers: Offers::default(),
            next_id: 0,
            longest: 0,
            waiting: 0,
            memory: 0,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.order.len()
    }

    /// Returns whether a queued broadcast covers `part`.
    pub(crate) fn has(&self, part: &T::Part) -> bool {
        self.newest.contains_key(part)
    }

    /// Returns whether a queued broadcast has never been sent.
    pub(crate) fn has_unsent(&self) -> bool {
        self.order.first().is_some_and(|rank| rank.transmits == 0)
    }

    pub(crate) fn push(&mut self, item: T) {
        let id = self.next_id;
        self.next_id += 1;
        if let Some(part) = item.also_supersedes() {
            self.replace(&part, &item);
        }
        let mut latest = 0;
        for part in item.parts() {
            match self.newest.entry(part.clone()) {
                Entry::Vacant(vacant) => {
                    vacant.insert(id);
                    latest += 1;
                    continue;
                }
                Entry::Occupied(newest) if *newest.get() == id => continue,
                Entry::Occupied(_) => {}
            }
            if self.replace(part, &item) {
                self.newest.insert(part.clone(), id);
                latest += 1;
            } else {
                self.superseded.insert((part.clone(), id));
            }
        }
        let rank = self.offers.rank(0, &item, id);
        self.longest = self.longest.max(rank.cost());
        self.waiting += item.message().len();
        self.memory += item.memory();
        self.order.insert(rank);
        self.slots.insert(id, Slot { rank, item, latest, streamed_to: Vec::new(), is_finished: false });
    }

    /// Puts a broadcast that was taken out of the send order back into it.
    fn enqueue(&mut self, id: u64, transmits: u32) {
        let Some(slot) = self.slots.get_mut(&id) else { return };
        slot.rank = self.offers.rank(transmits, &slot.item, id);
        self.longest = self.longest.max(slot.rank.cost());
        self.order.insert(slot.rank);
    }

    /// Marks `part` as superseded by `item` in the queued broadcast that holds it. Returns `false` and changes nothing
    /// if that broadcast has a higher version than `item`.
    fn replace(&mut self, part: &T::Part, item: &T) -> bool {
        let Some(id) = self.newest.get(part).copied() else { return true };
        let Some(older) = self.slots.get_mut(&id) else { return true };
        if older.item.version() > item.version() {
            return false;
        }
        older.latest = older.latest.saturating_sub(1);
        let superfluous = older.latest == 0;
        self.newest.remove(part);
        if superfluous {
            self.finish(id);
        }
        if self.slots.contains_key(&id) {
            self.superseded.insert((part.clone(), id));
        }
        true
    }

    /// Calls `change` on each queued broadcast that carries `part`. It must leave the message as it is.
    pub(crate) fn update_carriers(&mut self, part: &T::Part, change: impl Fn(&mut T)) {
        for id in self.carriers(part, |other| other == part) {
            let Some(slot) = self.slots.get_mut(&id) else { continue };
            self.memory -= slot.item.memory();
            change(&mut slot.item);
            self.memory += slot.item.memory();
        }
    }

    /// Drops the broadcasts that carry one of the consecutive parts from `first` on for which `is_dropped` holds.
    pub(crate) fn drop_carriers(&mut self, first: &T::Part, is_dropped: impl Fn(&T::Part) -> bool) {
        for id in self.carriers(first, is_dropped) {
            self.drop(id);
        }
    }

    /// Drops the broadcasts for whose first part `is_dropped` holds.
    pub(crate) fn drop_where(&mut self, is_dropped: impl Fn(&T::Part) -> bool) {
        let dropped = self.slots.iter().filter(|(_, slot)| slot.item.parts().first().is_some_and(&is_dropped));
        for id in dropped.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.drop(id);
        }
    }

    fn carriers(&self, first: &T::Part, is_wanted: impl Fn(&T::Part) -> bool) -> Vec<u64> {
        let newest = self.newest.range(first..).take_while(|(part, _)| is_wanted(part));
        let superseded = self.superseded.range((first.clone(), 0)..).take_while(|(part, _)| is_wanted(part));
        newest.map(|(_, id)| *id).chain(superseded.map(|(_, id)| *id)).collect()
    }

    /// Drops the last broadcast in send order: the most transmitted one, with ties going to the smallest, then the
    /// oldest.
    pub(crate) fn drop_last(&mut self) {
        if let Some(last) = self.order.last().copied() {
            self.finish(last.id());
        }
    }

    /// Drops the broadcasts that were sent at least `times` times.
    pub(crate) fn drop_sent(&mut self, times: u32) {
        while self.order.last().is_some_and(|last| last.transmits >= times) {
            self.drop_last();
        }
    }

    /// Drops the largest broadcast. Ties go to the most transmitted one.
    pub(crate) fn drop_largest(&mut self) {
        // A tier holds the broadcasts with the same transmit count: the whole ones, then the announced ones. Both are
        // ordered largest first.
        let mut largest: Option<Rank> = None;
        let mut tier = Some(0);
        while let Some(at) = tier {
            let candidates = [self.next_in_tier(at, usize::MAX), self.next_in_tier(at, ANNOUNCEMENT_LEN)];
            largest = largest.into_iter().chain(candidates.into_iter().flatten()).max_by_key(|rank| rank.len());
            tier = self.next_tier(at);
        }
        if let Some(largest) = largest {
            self.drop(largest.id());
        }
    }

    /// Returns transmissions that together fit into `budget` bytes, and counts them. Each takes up its cost plus
    /// `overhead`.
    pub(crate) fn fetch(&mut self, budget: usize, overhead: usize, limit: u32) -> Vec<Transmission> {
        self.fetch_for(1, budget, overhead, limit)
    }

    /// Like [`Self::fetch`], for a packet that goes to several recipients. Counts a transmission for each recipient.
    pub(crate) fn fetch_for(
        &mut self,
        recipients: usize,
        budget: usize,
        overhead: usize,
        limit: u32,
    ) -> Vec<Transmission> {
        let mut left = budget;
        let mut taken = Vec::new();
        let mut tier = 0;
        while let Some(room) = left.checked_sub(overhead) {
            let fits = room.min(self.max_in_packet);
            match self.order.range(Rank::first(tier, fits)..).next().copied() {
                // Nothing fits in the earlier tiers.
                Some(rank) if rank.cost() > fits => tier = rank.transmits,
                Some(rank) if self.is_outdated(rank) => self.rebuild(rank),
                Some(rank) => {
                    self.order.remove(&rank);
                    left = room - rank.cost();
                    taken.push(rank);
                }
                None => break,
            }
        }
        taken.into_iter().filter_map(|rank| self.requeue_sent(rank, recipients, limit)).collect()
    }

    /// Takes up to `count` messages that are longer than `size`, each for the `targets` that have not had it yet. A
    /// message is dropped at the `limit`, or once `is_everyone` holds for its recipients.
    pub(crate) fn fetch_longer_than(
        &mut self,
        size: usize,
        count: usize,
        limit: u32,
        targets: impl Iterator<Item = SocketAddr> + Clone,
        is_everyone: impl Fn(&[SocketAddr]) -> bool,
    ) -> Vec<Oversized> {
        let mut messages = Vec::new();
        let size = size.min(self.max_in_packet);
        if self.longest <= size || targets.clone().next().is_none() {
            return messages;
        }
        for rank in self.take_longer_than(size, count) {
            let Some(slot) = self.slots.get(&rank.id()) else { continue };
            let new = targets.clone().filter(|target| !slot.streamed_to.contains(target));
            let to: Vec<_> = new.take(limit.saturating_sub(rank.transmits) as usize).collect();
            let recipients = [&slot.streamed_to[..], &to].concat();

            let limit = if is_everyone(&recipients) { 0 } else { limit };
            // A round without a new recipient counts too, because zone-aware routing never picks some members.
            let transmission = self.requeue_sent(rank, to.len().max(1), limit).filter(|_| !to.is_empty());
            messages.extend(transmission.map(|transmission| Oversized { transmission, to }));
            if let Some(slot) = self.slots.get_mut(&rank.id()) {
                slot.streamed_to = recipients;
            }
        }
        messages
    }

    fn take_longer_than(&mut self, size: usize, count: usize) -> Vec<Rank> {
        let mut taken = Vec::new();
        let mut tier = 0;
        while taken.len() < count {
            match self.next_in_tier(tier, usize::MAX).filter(|rank| rank.cost() > size) {
                Some(rank) if self.is_outdated(rank) => self.rebuild(rank),
                Some(rank) => {
                    self.order.remove(&rank);
                    taken.push(rank);
                }
                None => match self.next_tier(tier) {
                    Some(next) => tier = next,
                    None => break,
                },
            }
        }
        taken
    }

    fn is_outdated(&self, rank: Rank) -> bool {
        self.slots.get(&rank.id()).is_some_and(|slot| slot.item.is_outdated())
    }

    /// Rebuilds a broadcast. It keeps its count of transmissions.
    fn rebuild(&mut self, rank: Rank) {
        let Some(slot) = self.slots.get_mut(&rank.id()) else { return };
        self.order.remove(&rank);
        self.waiting -= slot.item.message().len();
        self.memory -= slot.item.memory();
        self.offers.forget(&slot.item, rank.id());

        let has_content = slot.item.rebuild();
        self.waiting += slot.item.message().len();
        self.memory += slot.item.memory();
        self.enqueue(rank.id(), rank.transmits);
        if !has_content {
            self.drop(rank.id());
        }
    }

    /// Returns the largest broadcast that costs up to `room` bytes among those sent `tier` times.
    fn next_in_tier(&self, tier: u32, room: usize) -> Option<Rank> {
        let from = Rank::first(tier, room);
        let to = Rank::new(tier, 0, 0, 0);
        self.order.range(from..=to).next().copied()
    }

    fn next_tier(&self, tier: u32) -> Option<u32> {
        let from = Rank::first(tier.checked_add(1)?, usize::MAX);
        self.order.range(from..).next().map(|rank| rank.transmits)
    }

    /// Counts transmissions of a selected broadcast, and requeues it if it is still below `limit`. This runs after the
    /// selection, so that no message is selected twice.
    fn requeue_sent(&mut self, rank: Rank, times: usize, limit: u32) -> Option<Transmission> {
        let slot = self.slots.get(&rank.id())?;
        let transmission = Transmission {
            message: slot.item.message().clone(),
            cost: rank.cost(),
            update: self.offers.id_after(rank.transmits, &slot.item),
            streamed_to: slot.streamed_to.clone(),
        };
        if let Some(update) = transmission.update {
            self.offers.record(update, rank.id());
        }
        let transmits = rank.transmits.saturating_add(u32::try_from(times).unwrap_or(u32::MAX));
        if transmits < limit {
            self.enqueue(rank.id(), transmits);
        } else {
            self.finish(rank.id());
        }
        Some(transmission)
    }

    fn drop(&mut self, id: u64) {
        let Some(slot) = self.slots.remove(&id) else { return };
        if self.slots.is_empty() {
            self.longest = 0;
        }
        if !slot.is_finished {
            self.order.remove(&slot.rank);
            self.waiting -= slot.item.message().len();
        }
        self.memory -= slot.item.memory();
        self.offers.forget(&slot.item, id);
        for part in slot.item.parts() {
            if self.newest.get(part) == Some(&id) {
                self.newest.remove(part);
            } else if !self.superseded.is_empty() {
                self.superseded.remove(&(part.clone(), id));
            }
        }
    }
}
