//! The broadcast queues, and the policy for filling packets from them.
//!
//! Every node that receives a broadcast sends it a limited number of times ([`retransmit_limit`]). Push/pull repairs
//! the members that it misses.
//!
//! There are separate queues for membership messages, local user broadcasts and relayed user broadcasts. The last two
//! exist a second time for Annulus-only value types. Local broadcasts are sent before relayed ones.
//!
//! A long queue can take longer to drain than tombstones last. A removal therefore takes its data out of the earlier
//! broadcasts in every queue.
//!
//! Membership messages have priority, but cannot starve user broadcasts. While both are queued, packets alternate
//! between reserving a third for user broadcasts and putting them first. memberlist (v0.6.0, broadcast.go,
//! `getBroadcasts`) gives them only the leftover space, which may be none in a large cluster
//! (hashicorp/memberlist#299).

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;

use super::audience::{Audience, Recipients};
use super::beat_queue::BeatQueue;
use super::key_broadcast::KeyBroadcast;
use super::transmit_queue::offers::Announcing;
use super::transmit_queue::{Broadcast, Oversized, Transmission, TransmitQueue};
use crate::swim::members::member::Member;
use crate::swim::members::table::MemberTable;
use crate::swim::stats::QueuedUpdates;
use crate::wire::COMPOUND_PART;
use crate::wire::compact::BEAT_LEN;
use crate::wire::message::{NodeName, Removed, UserBroadcast};

/// Maximum number of user broadcasts in one queue. Above it, the most transmitted one is dropped, because it is the
/// most likely to have reached all members.
pub const MAX_USER_QUEUE: usize = 16_384;

/// Approximate memory limit of one queue of user broadcasts, in bytes. Above it, the largest broadcast is dropped and
/// left to push/pull.
pub const MAX_USER_QUEUE_BYTES: usize = 64 << 20;

/// Minimum number of transmissions of a user broadcast. It then misses a given member with probability `e⁻¹²`.
/// memberlist sends it 4 to 8 times in clusters of under a hundred members.
pub(crate) const MIN_TRANSMITS: u32 = 12;

/// The length above which a message between Annulus nodes is streamed, even if a packet over TCP could hold it. Packets
/// are retransmitted, and large ones would crowd out probes and confirmations.
pub(super) const MAX_IN_PACKET: usize = 16 << 10;

/// Maximum oversized broadcasts streamed per member and round. Each needs a connection.
const MAX_STREAMS_PER_TARGET: usize = 2;

/// Returns how many times each node transmits a broadcast.
///
/// The limit is `mult × ⌈log10(members + 1)⌉`, as in memberlist. For up to nine members that is only 4, so one
/// broadcast in twenty would miss a member even without packet loss. Below ten members, the limit is therefore at least
/// three rounds of gossip.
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

/// The latest membership message about a member.
#[derive(Debug)]
pub(crate) struct MemberBroadcast {
    name: NodeName,
    message: Bytes,
}

impl Broadcast for MemberBroadcast {
    type Part = NodeName;

    fn parts(&self) -> &[NodeName] {
        std::slice::from_ref(&self.name)
    }

    fn also_supersedes(&self) -> Option<NodeName> {
        None
    }

    fn version(&self) -> u64 {
        0
    }

    fn message(&self) -> &Bytes {
        &self.message
    }
}

/// The oversized broadcasts that a round streams. Each variant includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Streamed {
    Local,
    Relayed,
    /// Heartbeats in the full encoding. With a few hundred tokens, they are too long for a UDP packet.
    Heartbeats,
}

/// The streams of one round.
pub(crate) struct StreamRound<'a> {
    pub(crate) up_to: Streamed,
    /// The length of the longest message that fits in a packet.
    pub(crate) fits: usize,
    pub(crate) limit: u32,
    pub(crate) targets: &'a [Arc<Member>],
    pub(crate) members: &'a MemberTable,
    pub(crate) local: &'a NodeName,
}

/// The user broadcasts of a packet that all targets of a round share.
#[derive(Debug, Default)]
pub(crate) struct SharedParts {
    /// For the members that support Annulus-only value types.
    pub(crate) for_annulus: Vec<Transmission>,
    pub(crate) for_others: Vec<Transmission>,
}

/// The queues of local and relayed user broadcasts.
#[derive(Debug)]
struct UserQueues {
    local: TransmitQueue<KeyBroadcast>,
    relayed: TransmitQueue<KeyBroadcast>,
}

impl UserQueues {
    fn streaming_above(len: usize) -> Self {
        Self { local: TransmitQueue::streaming_above(len), relayed: TransmitQueue::streaming_above(len) }
    }

    fn len(&self) -> usize {
        self.local.len() + self.relayed.len()
    }

    /// Returns the total size of the queued broadcasts in bytes, including their overhead in a compound message.
    fn size(&self) -> usize {
        self.local.waiting + self.relayed.waiting + COMPOUND_PART * self.len()
    }

    /// Sets how the queues announce to these recipients. A local update goes whole to the `fanout` members of its
    /// first round.
    fn announce_to(&mut self, recipients: Recipients, fanout: usize) {
        let announcing = |whole_transmits: usize| {
            (recipients.accepting > 0).then(|| Announcing {
                whole_transmits: u32::try_from(whole_transmits).unwrap_or(u32::MAX),
                is_unanimous: recipients.all_accept(),
            })
        };
        self.local.set_announcing(announcing(fanout.min(recipients.all).max(1)));
        self.relayed.set_announcing(announcing(0));
    }
}

/// All broadcast queues, and the state that decides how they share the space in a packet.
#[derive(Debug)]
pub(crate) struct Broadcasts {
    pub(crate) members: TransmitQueue<MemberBroadcast>,
    to_all: UserQueues,
    /// Broadcasts of Annulus-only value types.
    to_annulus: UserQueues,
    /// Heartbeats for members that support the compact encoding.
    pub(crate) beats: BeatQueue,
    /// Heartbeats in the full encoding, for all other members. They use memberlist's lower transmit limit, because a
    /// member that misses one gets the next.
    full_beats: TransmitQueue<KeyBroadcast>,
    /// Whether user broadcasts go first in the next packet. Alternates while membership messages are also queued.
    user_first: bool,
    /// Whether the last gossip round was skipped.
    skipped: bool,
    /// Whether all local writes since the last `take_wrote_beats` were heartbeats. `None` if there were no writes.
    wrote_beats: Option<bool>,
}

impl Broadcasts {
    pub(crate) fn new() -> Self {
        Self {
            members: TransmitQueue::new(),
            to_all: UserQueues::streaming_above(usize::MAX),
            to_annulus: UserQueues::streaming_above(MAX_IN_PACKET),
            beats: BeatQueue::default(),
            full_beats: TransmitQueue::new(),
            user_first: false,
            skipped: false,
            wrote_beats: None,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.members.len() + self.to_all.len() + self.to_annulus.len() + self.beats.len() + self.full_beats.len()
    }

    /// Returns whether nothing but compact heartbeats is queued.
    pub(crate) fn has_only_beats(&self) -> bool {
        self.beats.len() == self.len()
    }

    /// Returns whether this node has written heartbeats, and nothing else, since the last call.
    pub(crate) fn take_wrote_beats(&mut self) -> bool {
        self.wrote_beats.take() == Some(true)
    }

    /// Returns whether to skip this gossip round. Every other round is skipped while only heartbeats are queued.
    pub(crate) fn should_skip_round(&mut self) -> bool {
        self.skipped = self.has_only_beats() && !self.skipped;
        self.skipped
    }

    /// Returns the number of queued local user broadcasts.
    pub(crate) fn own_len(&self) -> usize {
        self.to_all.local.len() + self.to_annulus.local.len()
    }

    /// Drops the local broadcasts of the selected keys, but those for other programs only if `also_to_all` is set.
    pub(crate) fn drop_own(&mut self, is_selected: impl Fn(&str) -> bool, also_to_all: bool) {
        self.to_annulus.local.drop_where(|(key, _)| is_selected(key));
        if also_to_all {
            self.to_all.local.drop_where(|(key, _)| is_selected(key));
        }
    }

    /// Returns whether a local broadcast has never been sent.
    pub(crate) fn has_unsent(&self) -> bool {
        self.to_all.local.has_unsent() || self.to_annulus.local.has_unsent()
    }

    /// Drops the local broadcasts that were sent at least `times` times.
    pub(crate) fn drop_own_sent(&mut self, times: u32) {
        self.to_all.local.drop_sent(times);
        self.to_annulus.local.drop_sent(times);
    }

    /// Returns the number and size of the queued user broadcasts.
    pub(crate) fn queued_updates(&self) -> QueuedUpdates {
        let queues = [&self.to_all.relayed, &self.to_annulus.relayed, &self.full_beats];
        let bytes = queues.into_iter().chain([&self.to_all.local, &self.to_annulus.local]).map(|queue| queue.waiting);
        QueuedUpdates {
            local: self.own_len(),
            relayed: queues.into_iter().map(TransmitQueue::len).sum::<usize>() + self.beats.len(),
            bytes: bytes.sum::<usize>() + self.beats.len() * BEAT_LEN,
        }
    }

    /// Returns whether any broadcast of an Annulus-only value type is queued.
    pub(crate) fn has_annulus_only(&self) -> bool {
        self.to_annulus.len() > 0
    }

    /// Clears the queues that have no recipients left.
    pub(crate) fn clear_without_recipients(&mut self, audience: Audience) {
        if !audience.has_own_types() && self.to_annulus.len() > 0 {
            self.to_annulus = UserQueues::streaming_above(MAX_IN_PACKET);
        }
        if !audience.others && self.full_beats.len() > 0 {
            self.full_beats = TransmitQueue::new();
        }
    }

    /// Sets which members are sent announcements, also for the broadcasts that are already queued.
    pub(crate) fn announce_to(&mut self, audience: Audience, fanout: usize) {
        self.to_all.announce_to(audience.of_all, fanout);
        self.to_annulus.announce_to(audience.of_own_types, fanout);
    }

    /// Returns an update that this node has recently announced.
    pub(crate) fn offered(&mut self, update: u64) -> Option<Bytes> {
        // The message is the update after a type byte.
        self.updates(true).find_map(|queue| Some(queue.offered(update)?.slice(1..)))
    }

    /// Drops the updates that have been kept for requests since the previous call. Returns whether any update remains.
    pub(crate) fn expire_kept(&mut self) -> bool {
        let mut has_updates = false;
        for queue in self.updates(true) {
            has_updates |= queue.expire_kept();
        }
        has_updates
    }

    pub(crate) fn push_member(&mut self, name: NodeName, message: Bytes) {
        self.members.push(MemberBroadcast { name, message });
    }

    /// Queues a user broadcast for `audience`. Returns the number of broadcasts evicted from a full queue. Broadcasts
    /// must be queued in the order of their changes. `update` is the id with which it may be announced.
    pub(crate) fn push_user(&mut self, broadcast: UserBroadcast, update: Option<u64>, audience: Audience) -> usize {
        let UserBroadcast { key, content, version, local, annulus_only, payload, beats, retires, removes } = broadcast;
        if let Some(removed) = removes {
            self.withdraw(&key, &content, &removed);
        }
        retires.into_iter().for_each(|digest| self.beats.retire(digest));
        let is_beat = !beats.is_empty();
        if local {
            self.wrote_beats = Some(is_beat && self.wrote_beats != Some(false));
        }
        let is_compact = is_beat && audience.compact;
        if is_compact {
            beats.into_iter().for_each(|beat| self.beats.push(beat));
        }
        // Skip the full encoding if no current member needs it. Later members get the value with the full state.
        let no_recipients = if annulus_only { !audience.has_own_types() } else { is_compact && !audience.others };
        if payload.is_empty() || no_recipients {
            return 0;
        }
        let updates = if annulus_only { &mut self.to_annulus } else { &mut self.to_all };
        let queue = match local {
            _ if is_compact && !annulus_only => &mut self.full_beats,
            true => &mut updates.local,
            false if is_beat && !annulus_only => &mut self.full_beats,
            false => &mut updates.relayed,
        };
        queue.push(KeyBroadcast::new(&key, &content, version, payload, update));
        while queue.memory > MAX_USER_QUEUE_BYTES && queue.drop_oldest_kept() {}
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

    /// Takes removed data out of the queued broadcasts. `content` names the entries that the removal carries.
    fn withdraw(&mut self, key: &Arc<str>, content: &[String], removed: &Removed) {
        let queues = [
            &mut self.to_all.local,
            &mut self.to_all.relayed,
            &mut self.to_annulus.local,
            &mut self.to_annulus.relayed,
            &mut self.full_beats,
        ];
        for queue in queues.into_iter().filter(|queue| queue.memory > 0) {
            match removed {
                Removed::Key => queue.drop_carriers(&(key.clone(), None), |(other, _)| other == key),
                Removed::Entries(removal) => {
                    for name in content {
                        let part = (key.clone(), Some(name.as_str().into()));
                        queue.update_carriers(&part, |queued| queued.add_removal(removal));
                    }
                }
            }
        }
    }

    /// Queues a broadcast as if no member supported the compact encoding.
    #[cfg(test)]
    pub(crate) fn push_user_without_compact(&mut self, broadcast: UserBroadcast) -> usize {
        self.push_user(broadcast, None, Audience { others: true, ..Audience::default() })
    }

    /// Returns queued broadcasts that fill up to `budget` bytes of a compound message. `limit` and `user_limit` are the
    /// transmit limits of membership messages and user broadcasts. `own_types` is whether the recipient supports
    /// Annulus-only value types.
    pub(crate) fn fetch(&mut self, budget: usize, [limit, user_limit]: [u32; 2], own_types: bool) -> Vec<Transmission> {
        let user_queued = self.to_all.size() + if own_types { self.to_annulus.size() } else { 0 };
        if user_queued == 0 || self.members.len() == 0 {
            let mut parts = self.members.fetch(budget, COMPOUND_PART, limit);
            if parts.is_empty() {
                parts = self.fetch_user(budget, user_limit, own_types);
            }
            return parts;
        }
        self.user_first = !self.user_first;
        if self.user_first {
            // User broadcasts go first in this packet, and may fill all of it.
            let mut parts = self.fetch_user(budget, user_limit, own_types);
            parts.extend(self.members.fetch(budget.saturating_sub(size(&parts)), COMPOUND_PART, limit));
            return parts;
        }
        let reserved = (budget / 3).min(user_queued);
        let mut parts = self.members.fetch(budget - reserved, COMPOUND_PART, limit);
        parts.extend(self.fetch_user(budget - size(&parts), user_limit, own_types));
        parts
    }

    /// Fills `budget` bytes with heartbeats in the full encoding.
    pub(crate) fn fetch_full_beats(&mut self, budget: usize, limit: u32) -> Vec<Transmission> {
        self.full_beats.fetch(budget, COMPOUND_PART, limit)
    }

    /// Fills `budget` bytes with user broadcasts.
    pub(crate) fn fetch_user(&mut self, budget: usize, limit: u32, own_types: bool) -> Vec<Transmission> {
        let mut parts = Vec::new();
        for queue in self.updates(own_types) {
            parts.extend(queue.fetch(budget.saturating_sub(size(&parts)), COMPOUND_PART, limit));
        }
        parts
    }

    /// Fills `budget` bytes with user broadcasts for all `targets` at once. Unsent local broadcasts go first.
    pub(crate) fn fetch_shared(&mut self, budget: usize, limit: u32, targets: &[Arc<Member>]) -> SharedParts {
        let annulus = targets.iter().filter(|target| target.reads_own_types()).count();
        let annulus_first = self.to_annulus.local.has_unsent() && !self.to_all.local.has_unsent();
        let mut queues = [
            (targets.len(), &mut self.to_all.local),
            (annulus, &mut self.to_annulus.local),
            (targets.len(), &mut self.to_all.relayed),
            (annulus, &mut self.to_annulus.relayed),
        ];
        if annulus_first {
            queues.swap(0, 1);
        }

        let mut parts = SharedParts::default();
        for (recipients, queue) in queues.into_iter().filter(|(recipients, _)| *recipients > 0) {
            let left = budget.saturating_sub(size(&parts.for_annulus));
            let messages = queue.fetch_for(recipients, left, COMPOUND_PART, limit);
            if recipients > annulus {
                parts.for_others.extend_from_slice(&messages);
            }
            parts.for_annulus.extend(messages);
        }
        parts
    }

    /// Returns the user broadcasts that a round streams. Each goes to a member at most once.
    pub(crate) fn fetch_oversized(&mut self, round: &StreamRound<'_>) -> Vec<Oversized> {
        let mut messages = Vec::new();
        let mut fetch = |queue: &mut TransmitQueue<KeyBroadcast>, reads: fn(&Member) -> bool| {
            let targets = round.targets.iter().filter(|target| reads(target)).filter_map(|target| target.socket_addr());
            let is_everyone = |recipients: &[SocketAddr]| {
                let peers = round.members.iter().filter(|one| one.is_live() && one.name != *round.local && reads(one));
                peers.filter_map(|peer| peer.socket_addr()).all(|peer| recipients.contains(&peer))
            };
            let count = MAX_STREAMS_PER_TARGET - messages.len();
            messages.extend(queue.fetch_longer_than(round.fits, count, round.limit, targets, is_everyone));
        };
        fetch(&mut self.to_all.local, |_| true);
        fetch(&mut self.to_annulus.local, Member::reads_own_types);
        if round.up_to >= Streamed::Relayed {
            fetch(&mut self.to_all.relayed, |_| true);
            fetch(&mut self.to_annulus.relayed, Member::reads_own_types);
        }
        if round.up_to >= Streamed::Heartbeats {
            fetch(&mut self.full_beats, |member| !member.reads_compact());
        }
        messages
    }

    /// Returns the user queues in priority order, including those for Annulus-only value types if `own_types` is set.
    fn updates(&mut self, own_types: bool) -> impl Iterator<Item = &mut TransmitQueue<KeyBroadcast>> {
        let all = &mut self.to_all;
        let annulus_only = &mut self.to_annulus;
        let queues = [
            (true, &mut all.local),
            (own_types, &mut annulus_only.local),
            (true, &mut all.relayed),
            (own_types, &mut annulus_only.relayed),
        ];
        queues.into_iter().filter(|(is_told, _)| *is_told).map(|(_, queue)| queue)
    }
}

/// Returns the space that these parts take up in a compound, in bytes.
pub(super) fn size(parts: &[Transmission]) -> usize {
    parts.iter().map(|part| part.cost + COMPOUND_PART).sum()
}
