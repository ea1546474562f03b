//! What waits to be broadcast, and what goes into the next packet.
//!
//! A broadcast is sent a limited number of times, by each node that hears of it ([`retransmit_limit`]); what it misses
//! is left to push/pull.
//!
//! There are queues for members, for changes of this node and for those of others; and the latter two once more for
//! what only members of ours know. Broadcasts about members come first in a packet, but never so that the application
//! starves: while both wait, packets alternate between keeping a third for the application and letting it go first. The
//! application's own changes go before those that are passed on. (memberlist v0.6.0, broadcast.go, `getBroadcasts`,
//! gives the application what members leave over, which in large clusters may be nothing: hashicorp/memberlist#299.)

use std::sync::Arc;

use bytes::Bytes;

use super::beat_queue::BeatQueue;
use super::stats::QueuedUpdates;
use super::transmit_queue::{Broadcast, TransmitQueue};
use crate::wire::compact::BEAT_LEN;
use crate::wire::message::{Message, NodeName, UserBroadcast};
use crate::wire::{COMPOUND_PART, encode_message};

/// The most broadcasts of the application that wait in one queue. Above it the one that was sent most is dropped:
/// it has the best chance to be known already.
pub const MAX_USER_QUEUE: usize = 16_384;

/// The most memory that broadcasts of the application take in one queue, in bytes, about. Above it the largest is
/// dropped: push/pull carries it.
pub const MAX_USER_QUEUE_BYTES: usize = 64 << 20;

/// How often a broadcast of the application is sent at least: with `e⁻¹²` it misses a member, where memberlist's own
/// rule is 4 to 8 times below a hundred members.
pub(super) const LEAST_TRANSMITS: u32 = 12;

/// How often a broadcast is sent by each node that knows it.
///
/// `mult × ⌈log10(members + 1)⌉`, as in memberlist, which is only 4 for up to nine members: there one broadcast in
/// twenty misses a member even without loss. So below ten members it is at least three rounds of gossip.
///
/// Source: memberlist v0.6.0, util.go, `retransmitLimit`.
#[must_use]
pub fn retransmit_limit(mult: u32, members: usize, gossip_nodes: usize) -> u32 {
    let upstream = mult.saturating_mul((members as f64 + 1.0).log10().ceil() as u32);
    if members < 10 {
        upstream.max(u32::try_from(gossip_nodes).unwrap_or(u32::MAX).saturating_mul(3))
    } else {
        upstream
    }
}

/// What was said last about a member.
#[derive(Debug)]
pub(super) struct AboutMember {
    name: NodeName,
    message: Bytes,
}

impl Broadcast for AboutMember {
    type Part = NodeName;

    fn parts(&self) -> &[NodeName] {
        std::slice::from_ref(&self.name)
    }

    fn also_replaces(&self) -> Option<NodeName> {
        None
    }

    fn version(&self) -> u64 {
        0
    }

    fn message(&self) -> &Bytes {
        &self.message
    }
}

/// An entry of a key's value; without a name, the key itself, where nothing is inside.
type UserPart = (Arc<str>, Option<Arc<str>>);

/// A broadcast of the application, encoded.
#[derive(Debug)]
pub(super) struct AboutKey {
    parts: Vec<UserPart>,
    version: u64,
    message: Bytes,
}

impl AboutKey {
    fn new(key: &Arc<str>, content: &[String], version: u64, message: Bytes) -> Self {
        let mut parts: Vec<UserPart> =
            content.iter().map(|name| (key.clone(), Some(Arc::from(name.as_str())))).collect();
        if parts.is_empty() {
            parts.push((key.clone(), None));
        }
        Self { parts, version, message }
    }
}

impl Broadcast for AboutKey {
    type Part = UserPart;

    fn parts(&self) -> &[UserPart] {
        &self.parts
    }

    /// Whatever is said of a key says more than a message with nothing inside.
    fn also_replaces(&self) -> Option<UserPart> {
        self.parts.first().map(|(key, _)| (key.clone(), None))
    }

    fn version(&self) -> u64 {
        self.version
    }

    fn message(&self) -> &Bytes {
        &self.message
    }
}

/// Who there is to be told something.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Audience {
    /// Live members that understand few bytes.
    pub(super) compact: bool,
    /// Live members that do not.
    pub(super) others: bool,
    /// Live members that know what only Annulus has.
    pub(super) ours: bool,
}

/// What the application says: changes of this node, and those of others.
#[derive(Debug)]
struct Updates {
    local: TransmitQueue<AboutKey>,
    relayed: TransmitQueue<AboutKey>,
}

impl Updates {
    fn new() -> Self {
        Self { local: TransmitQueue::new(), relayed: TransmitQueue::new() }
    }

    fn len(&self) -> usize {
        self.local.len() + self.relayed.len()
    }

    /// What they take in a compound.
    fn size(&self) -> usize {
        self.local.waiting + self.relayed.waiting + COMPOUND_PART * self.len()
    }
}

/// The queues, and how they share packets.
#[derive(Debug)]
pub(super) struct Broadcasts {
    pub(super) members: TransmitQueue<AboutMember>,
    to_all: Updates,
    /// What only members of ours are told.
    to_ours: Updates,
    /// Heartbeats for those who understand few bytes ...
    pub(super) beats: BeatQueue,
    /// ... and for all others, who get them as often as memberlist would send them: who misses one hears the next.
    at_length: TransmitQueue<AboutKey>,
    /// Whose turn it is when both kinds wait.
    user_first: bool,
    /// Whether the last round was left out.
    waited: bool,
    /// Whether all that this node wrote since it was asked last are heartbeats; `None` when it wrote nothing.
    wrote_beats: Option<bool>,
}

impl Broadcasts {
    pub(super) fn new() -> Self {
        Self {
            members: TransmitQueue::new(),
            to_all: Updates::new(),
            to_ours: Updates::new(),
            beats: BeatQueue::default(),
            at_length: TransmitQueue::new(),
            user_first: false,
            waited: false,
            wrote_beats: None,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.members.len() + self.to_all.len() + self.to_ours.len() + self.beats.len() + self.at_length.len()
    }

    /// Whether nothing waits but heartbeats for those who understand few bytes.
    pub(super) fn are_beats(&self) -> bool {
        self.beats.len() == self.len()
    }

    /// Whether this node has written heartbeats, and nothing else, since this was asked last.
    pub(super) fn take_wrote_beats(&mut self) -> bool {
        self.wrote_beats.take() == Some(true)
    }

    /// Whether this round may be left out: every other one, while there is nothing but heartbeats.
    pub(super) fn may_wait(&mut self) -> bool {
        self.waited = self.are_beats() && !self.waited;
        self.waited
    }

    /// How many of the node's own user messages wait.
    pub(super) fn own_len(&self) -> usize {
        self.to_all.local.len() + self.to_ours.local.len()
    }

    /// What waits of the application.
    pub(super) fn queued_updates(&self) -> QueuedUpdates {
        let queues = [&self.to_all.relayed, &self.to_ours.relayed, &self.at_length];
        let bytes = queues.into_iter().chain([&self.to_all.local, &self.to_ours.local]).map(|queue| queue.waiting);
        QueuedUpdates {
            local: self.own_len(),
            relayed: queues.into_iter().map(TransmitQueue::len).sum::<usize>() + self.beats.len(),
            bytes: bytes.sum::<usize>() + self.beats.len() * BEAT_LEN,
        }
    }

    /// Whether something waits that only members of ours are told.
    pub(super) fn waits_for_ours(&self) -> bool {
        self.to_ours.len() > 0
    }

    /// Drops what nobody is there to hear any more.
    pub(super) fn forget_unheard(&mut self, audience: Audience) {
        if !audience.ours && self.to_ours.len() > 0 {
            self.to_ours = Updates::new();
        }
        if !audience.others && self.at_length.len() > 0 {
            self.at_length = TransmitQueue::new();
        }
    }

    pub(super) fn push_member(&mut self, name: NodeName, message: Bytes) {
        self.members.push(AboutMember { name, message });
    }

    /// Queues a broadcast of the application for these. Returns how many it pushed out of a full queue.
    pub(super) fn push_user(&mut self, broadcast: UserBroadcast, audience: Audience) -> usize {
        let UserBroadcast { key, content, version, local, only_ours, payload, beats, retires } = broadcast;
        retires.into_iter().for_each(|print| self.beats.retire(print));
        let is_beat = !beats.is_empty();
        if local {
            self.wrote_beats = Some(is_beat && self.wrote_beats != Some(false));
        }
        let in_short = is_beat && audience.compact;
        if in_short {
            beats.into_iter().for_each(|beat| self.beats.push(beat));
        }
        // Who comes later gets it with everything else.
        let nobody = if only_ours { !audience.ours } else { in_short && !audience.others };
        if payload.is_empty() || nobody {
            return 0;
        }
        let message = encode_message(&Message::User(payload));
        let updates = if only_ours { &mut self.to_ours } else { &mut self.to_all };
        let queue = match local {
            _ if in_short && !only_ours => &mut self.at_length,
            true => &mut updates.local,
            false if is_beat && !only_ours => &mut self.at_length,
            false => &mut updates.relayed,
        };
        queue.push(AboutKey::new(&key, &content, version, message));
        let mut dropped = 0;
        while queue.memory > MAX_USER_QUEUE_BYTES && queue.len() > 1 {
            queue.drop_largest();
            dropped += 1;
        }
        if queue.len() > MAX_USER_QUEUE {
            queue.drop_last();
            dropped += 1;
        }
        dropped
    }

    /// As where no member understands few bytes.
    #[cfg(test)]
    pub(super) fn push_user_of_others(&mut self, broadcast: UserBroadcast) -> usize {
        self.push_user(broadcast, Audience { others: true, ..Audience::default() })
    }

    /// Fills `budget` bytes of a compound, for a member of ours or another one. The limits are those of transmits of
    /// what is said of members, and of what the application says.
    pub(super) fn fetch(&mut self, budget: usize, [limit, user_limit]: [u32; 2], ours: bool) -> Vec<Bytes> {
        let user_waits = self.to_all.size() + if ours { self.to_ours.size() } else { 0 };
        if user_waits == 0 || self.members.len() == 0 {
            let mut parts = self.members.fetch(budget, COMPOUND_PART, limit);
            if parts.is_empty() {
                parts = self.fetch_user(budget, user_limit, ours);
            }
            return parts;
        }
        self.user_first = !self.user_first;
        if self.user_first {
            // Now even a message that needs the whole packet gets it.
            let mut parts = self.fetch_user(budget, user_limit, ours);
            parts.extend(self.members.fetch(budget.saturating_sub(size(&parts)), COMPOUND_PART, limit));
            return parts;
        }
        let reserved = (budget / 3).min(user_waits);
        let mut parts = self.members.fetch(budget - reserved, COMPOUND_PART, limit);
        parts.extend(self.fetch_user(budget - size(&parts), user_limit, ours));
        parts
    }

    /// Fills `budget` bytes with what those who understand few bytes are told otherwise.
    pub(super) fn fetch_at_length(&mut self, budget: usize, limit: u32) -> Vec<Bytes> {
        self.at_length.fetch(budget, COMPOUND_PART, limit)
    }

    /// Takes up to `count` of those whose message is longer than `size`, as with some hundred tokens over UDP.
    pub(super) fn fetch_oversized_at_length(&mut self, size: usize, count: usize, limit: u32) -> Vec<Bytes> {
        self.at_length.fetch_longer_than(size, count, limit)
    }

    /// Fills `budget` bytes with what the application says.
    pub(super) fn fetch_user(&mut self, budget: usize, limit: u32, ours: bool) -> Vec<Bytes> {
        let mut parts = Vec::new();
        for queue in self.updates(ours) {
            parts.extend(queue.fetch(budget.saturating_sub(size(&parts)), COMPOUND_PART, limit));
        }
        parts
    }

    /// Takes up to `count` broadcasts of the application whose message is longer than `size`: no packet takes them.
    pub(super) fn fetch_oversized(&mut self, size: usize, count: usize, limit: u32, ours: bool) -> Vec<Bytes> {
        let mut messages = Vec::new();
        for queue in self.updates(ours) {
            messages.extend(queue.fetch_longer_than(size, count - messages.len(), limit));
        }
        messages
    }

    /// What the application tells a member of ours, or another one, in the order in which it goes.
    fn updates(&mut self, ours: bool) -> impl Iterator<Item = &mut TransmitQueue<AboutKey>> {
        let (all, only_ours) = (&mut self.to_all, &mut self.to_ours);
        let queues = [
            (true, &mut all.local),
            (ours, &mut only_ours.local),
            (true, &mut all.relayed),
            (ours, &mut only_ours.relayed),
        ];
        queues.into_iter().filter(|(is_told, _)| *is_told).map(|(_, queue)| queue)
    }
}

/// What these parts take in a compound.
fn size(parts: &[Bytes]) -> usize {
    parts.iter().map(|part| part.len() + COMPOUND_PART).sum()
}
