//! The state that [`Swim`](super::Swim) shares with its state machines: the local identity, the member table, the
//! broadcast queues and the pending effects.
//!
//! Each state machine owns its private data and is called with the time and this struct, so it can be read and tested
//! on its own.

use std::time::{Duration, Instant};

use bytes::Bytes;
use rand::rngs::{SmallRng, StdRng};

use super::announce::seen::SeenUpdates;
use super::api::{ExchangeId, LocalNode, Output};
use super::config::SwimConfig;
use super::effects::Effects;
use super::gossip::audience::Audience;
use super::gossip::broadcasts::{Broadcasts, MIN_TRANSMITS, retransmit_limit};
use super::members::destination::Destination;
use super::members::member::Member;
use super::members::table::MemberTable;
use super::members::trailer::tag_in;
use super::probing::awareness::Awareness;
use super::zones::Zones;
use crate::wire::message::{Message, NodeName, Ping, Source, StreamMessage, UserBroadcast, WireIp};
use crate::wire::{
    COMPOUND_HEADER, COMPOUND_PART, ProcessTag, TAG_HEADER, encode_message, encode_packets, encode_request,
    packet_overhead, tagged_packet, tagged_request,
};

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) config: SwimConfig,
    pub(super) local: LocalNode,
    /// Whether this node is leaving or has left. Never reset.
    pub(super) is_leaving: bool,
    /// Whether this node is about to leave. It then sends whole updates, because it may be gone before a request arrives.
    is_shutting_down: bool,
    /// Whether each packet needs a connection of its own.
    pub(super) packets_use_connections: bool,
    pub(super) members: MemberTable,
    pub(super) zones: Zones,
    /// Another process that has just announced this node's name. The router takes it, and starts to check it.
    pub(super) reported_twin: Option<Destination>,
    /// When a probe last got no direct ack in time.
    pub(super) ack_missed_at: Option<Instant>,
    /// The longest round trip of the recent probes.
    pub(super) round_trip: Duration,
    /// The local health score.
    pub(super) awareness: Awareness,
    pub(super) broadcasts: Broadcasts,
    pub(super) seen: SeenUpdates,
    pub(super) effects: Effects,
    audience: Audience,
    /// The member table's change count when `audience` was computed.
    audience_at: Option<u64>,
}

impl Shared {
    /// Creates the state with an empty member table, which does not yet contain this node.
    pub(super) fn new(config: SwimConfig, local: LocalNode, rng: SmallRng, mut nonces: StdRng) -> Self {
        Self {
            awareness: Awareness::new(config.awareness_max),
            zones: Zones::of(&local.meta),
            config,
            local,
            is_leaving: false,
            is_shutting_down: false,
            packets_use_connections: false,
            reported_twin: None,
            ack_missed_at: None,
            round_trip: Duration::ZERO,
            members: MemberTable::new(&mut nonces),
            broadcasts: Broadcasts::new(),
            seen: SeenUpdates::default(),
            effects: Effects::new(rng, nonces),
            audience: Audience::default(),
            audience_at: None,
        }
    }

    pub(super) fn is_self(&self, name: &NodeName) -> bool {
        *name == self.local.name
    }

    pub(super) fn own_tag(&self) -> Option<ProcessTag> {
        tag_in(&self.local.meta)
    }

    /// Returns whether traffic with this tag is meant for another process.
    pub(super) fn is_for_another(&self, tag: Option<ProcessTag>) -> bool {
        tag.is_some() && tag != self.own_tag()
    }

    /// Returns whether any other member is alive or suspect.
    pub(super) fn has_live_peers(&self) -> bool {
        self.members.iter().any(|member| member.is_live() && member.name != self.local.name)
    }

    /// Returns the kinds of live peers in the cluster, and adapts the queues if those have changed.
    pub(super) fn audience(&mut self) -> Audience {
        let changes = self.members.changes();
        if self.audience_at.replace(changes) != Some(changes) {
            let own = self.members.get(&self.local.name);
            let announces = !self.is_shutting_down && own.is_some_and(|own| own.accepts_announcements());
            let peers = self.members.iter().filter(|member| member.is_live() && member.name != self.local.name);
            self.audience = Audience::of(peers.map(|peer| &**peer), announces);
            self.broadcasts.announce_to(self.audience, self.config.gossip_nodes);
        }
        self.audience
    }

    /// Prepares for a leave, by sending whole updates from now on.
    pub(super) fn begin_shutdown(&mut self) {
        if !std::mem::replace(&mut self.is_shutting_down, true) {
            self.audience_at = None;
        }
    }

    /// Queues a user broadcast. Returns whether it is announced to all of its recipients.
    pub(super) fn broadcast_user(&mut self, now: Instant, broadcast: UserBroadcast) -> bool {
        let audience = self.audience();
        let recipients = if broadcast.annulus_only { audience.of_own_types } else { audience.of_all };
        // A heartbeat has a compact encoding of its own.
        let update = if broadcast.beats.is_empty() { self.see_update(now, &broadcast.payload) } else { None };
        self.effects.stats.broadcasts_dropped += self.broadcasts.push_user(broadcast, update, audience) as u64;
        update.is_some() && recipients.all_accept()
    }

    /// Returns the reply address for outgoing pings.
    pub(super) fn source(&self) -> Option<Source> {
        let addr = self.local.addr;
        Some(Source { addr: WireIp::from(addr.ip()), port: addr.port(), node: self.local.name.clone() })
    }

    /// Returns the maximum size of a message whose packet stays within `packet_budget`.
    pub(super) fn message_budget(&self) -> usize {
        self.config.packet_budget.saturating_sub(TAG_HEADER + packet_overhead(&self.config.packet))
    }

    pub(super) fn retransmit_limit(&self) -> u32 {
        retransmit_limit(self.config.retransmit_mult, self.members.len(), self.config.gossip_nodes)
    }

    /// Returns the transmit limits for membership messages and for user broadcasts.
    pub(super) fn retransmit_limits(&self) -> [u32; 2] {
        let limit = self.retransmit_limit();
        [limit, limit.max(MIN_TRANSMITS)]
    }

    /// Sends one message by itself, without a checksum.
    pub(super) fn send(&mut self, to: Destination, message: &Message) {
        self.send_parts(to, &[encode_message(message)], false);
    }

    /// Sends encoded messages without adding broadcasts. A tag replaces the checksum.
    pub(super) fn send_parts(&mut self, to: Destination, parts: &[Bytes], crc: bool) {
        let packets = self.packets(parts, crc && to.tag.is_none());
        self.send_packets(to, &packets);
    }

    /// Builds packets from encoded messages, each with as many as fit.
    pub(super) fn packets(&mut self, mut parts: &[Bytes], crc: bool) -> Vec<Bytes> {
        let room = self.message_budget().saturating_sub(COMPOUND_HEADER);
        let mut packets = Vec::new();
        while !parts.is_empty() {
            let mut size = 0;
            let fitting = parts.iter().take_while(|part| {
                size += COMPOUND_PART + part.len();
                size <= room
            });
            let (first, rest) = parts.split_at(fitting.count().max(1));
            packets.extend(encode_packets(first, &self.config.packet, crc, &mut self.effects.nonces));
            parts = rest;
        }
        packets
    }

    /// Sends packets that are already built, so that they can be reused for several members.
    pub(super) fn send_packets(&mut self, to: Destination, packets: &[Bytes]) {
        for bytes in packets {
            self.effects.stats.packets_sent += 1;
            self.effects.push(Output::SendPacket { to: to.addr, bytes: tagged_packet(bytes.clone(), to.tag) });
        }
    }

    /// Sends a member a message together with as many queued broadcasts as fit.
    ///
    /// Without broadcasts the packet has no checksum, as in memberlist, because a damaged ping or ack has no lasting
    /// effect. User broadcasts are not piggybacked to other zones, because probes cross zones all the time.
    ///
    /// An ack without broadcasts also has no tag. It carries no state, and is the most frequent packet of an idle node.
    ///
    /// Sources: SWIM §4.1; memberlist v0.6.0, net.go, `sendMsg`.
    pub(super) fn send_with_piggyback(&mut self, member: &Member, message: &Message) {
        let Some(to) = member.destination() else { return };
        let first = encode_message(message);
        let room = self.message_budget().saturating_sub(COMPOUND_HEADER + COMPOUND_PART + first.len());
        let limits = self.retransmit_limits();
        // Annulus-only value types are sent only in gossip rounds.
        let broadcasts = match self.zones.is_in_other_zone(member) {
            true => self.broadcasts.members.fetch(room, COMPOUND_PART, limits[0]),
            false => self.broadcasts.fetch(room, limits, false),
        };
        let mut parts = vec![first];
        parts.extend(self.parts_for(member, &broadcasts));
        let is_alone = parts.len() == 1;
        let to = if is_alone && matches!(message, Message::Ack(_)) { Destination::any_at(to.addr) } else { to };
        self.send_parts(to, &parts, member.supports_checksums() && !is_alone);
    }

    /// Sends one user message over its own stream.
    pub(super) fn stream_user(&mut self, to: Destination, bytes: Bytes) {
        let exchange = self.effects.next_exchange();
        let bytes = encode_request(&StreamMessage::User(bytes), &self.config.packet, &mut self.effects.nonces);
        let timeout = self.config.stream_timeout;
        let bytes = tagged_request(bytes, to.tag);
        self.effects.push(Output::OpenStream { exchange, to: to.addr, bytes, expect_reply: false, timeout });
    }

    /// Pings a member over a stream. Returns `None` if the member does not support that.
    pub(super) fn stream_ping(&mut self, member: &Member, seq_no: u32, timeout: Duration) -> Option<ExchangeId> {
        let to = member.destination().filter(|_| member.supports_stream_pings())?;
        let ping = Ping { seq_no, node: member.name.clone(), source: self.source() };
        Some(self.stream_request(to, &StreamMessage::Ping(ping), timeout))
    }

    /// Sends a request over its own stream, and waits for the response.
    pub(super) fn stream_request(&mut self, to: Destination, request: &StreamMessage, timeout: Duration) -> ExchangeId {
        let exchange = self.effects.next_exchange();
        let bytes = encode_request(request, &self.config.packet, &mut self.effects.nonces);
        let bytes = tagged_request(bytes, to.tag);
        self.effects.push(Output::OpenStream { exchange, to: to.addr, bytes, expect_reply: true, timeout });
        exchange
    }

    /// Queues a membership message about the member `name`.
    pub(super) fn broadcast_member(&mut self, name: NodeName, message: &Message) {
        let message = encode_message(message);
        if message.len() + COMPOUND_PART + COMPOUND_HEADER > self.message_budget() {
            // Too large for a packet. Push/pull delivers it instead.
            self.effects.stats.broadcasts_dropped += 1;
            return;
        }
        self.broadcasts.push_member(name, message);
    }
}
