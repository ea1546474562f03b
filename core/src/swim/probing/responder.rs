//! Responds to pings, and relays indirect pings for other members.
//!
//! Neither can be abused to send traffic to a third party: responses go only to the sender or a member, and only
//! members are pinged on request.
//!
//! Sources: SWIM §3.1; memberlist v0.6.0, net.go, `handlePing` and `handleIndirectPing`. memberlist sends its nack
//! after the full probe timeout, when the requester's probe has already ended. Annulus sends it earlier, as Lifeguard
//! specifies ("LHA-Probe").

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Instant;

use bytes::Bytes;

use crate::swim::lifecycle::fast_rejoin::ack_payload;
use crate::swim::members::destination::Destination;
use crate::swim::shared::Shared;
use crate::swim::timers::Timer;
use crate::wire::message::{Ack, IndirectPing, Message, Nack, Ping, Source, StreamMessage};
use crate::wire::{Label, encode_reply};

/// Maximum number of concurrent relayed pings. Further requests are ignored and counted.
const MAX_RELAYS: usize = 1024;

/// The relayed pings that await an ack, by local sequence number.
#[derive(Debug, Default)]
pub(crate) struct Responder {
    relays: BTreeMap<u32, RelayedPing>,
}

/// A ping sent on behalf of another member.
#[derive(Debug)]
struct RelayedPing {
    requester: Destination,
    /// The requester's sequence number.
    seq_no: u32,
}

impl Responder {
    /// Responds to a ping.
    pub(crate) fn ping(&self, from: SocketAddr, ping: &Ping, shared: &mut Shared) {
        if !ping.node.is_empty() && !shared.is_self(&ping.node) {
            return shared.effects.stats.refuse_message("ping_for_another");
        }
        // No real peer sends an empty ping, but one in a few hundred packets encrypted with an unknown key decodes as
        // one.
        if ping.node.is_empty() && ping.source.is_none() && ping.seq_no == 0 {
            return shared.effects.stats.refuse_message("ping_says_nothing");
        }
        let to = reply_address(from, ping.source.as_ref(), shared);
        let ack = Message::Ack(Ack { seq_no: ping.seq_no, payload: ack_payload(ping, shared) });
        // Piggyback broadcasts only for members, so that forged pings cannot use up their transmissions.
        let member = ping.source.as_ref().and_then(|source| shared.members.get(&source.node));
        match member.filter(|member| member.socket_addr() == Some(to.addr)).cloned() {
            Some(member) => shared.send_with_piggyback(&member, &ack),
            None => shared.send(to, &ack),
        }
    }

    /// Returns the response to a ping received on a stream.
    pub(crate) fn stream_ping(&self, ping: &Ping, label: &Label, shared: &mut Shared) -> Option<Bytes> {
        if !ping.node.is_empty() && !shared.is_self(&ping.node) {
            shared.effects.stats.refuse_message("ping_for_another");
            return None;
        }
        let ack = StreamMessage::Ack(Ack { seq_no: ping.seq_no, payload: Bytes::new() });
        Some(encode_reply(&ack, &shared.config.packet, label, &mut shared.effects.nonces))
    }

    /// Handles a request to ping a member.
    pub(crate) fn indirect_ping(
        &mut self,
        now: Instant,
        from: SocketAddr,
        request: &IndirectPing,
        shared: &mut Shared,
    ) {
        let Some(ip) = request.target.to_ip() else {
            return shared.effects.stats.refuse_message("indirect_ping_without_target");
        };
        let port = if request.port == 0 { shared.local.addr.port() } else { request.port };
        let target = SocketAddr::new(ip, port);
        let requester = reply_address(from, request.source.as_ref(), shared);
        let member = shared.members.get(&request.node).and_then(|member| member.destination());
        let Some(target) = member.filter(|member| member.addr == target) else {
            shared.effects.stats.refuse_message("indirect_ping_to_stranger");
            // Send the nack immediately. Without it, the requester would conclude that it is slow itself.
            if request.nack {
                shared.send(requester, &Message::Nack(Nack { seq_no: request.seq_no }));
            }
            return;
        };
        if self.relays.len() >= MAX_RELAYS {
            return shared.effects.stats.refuse_message("too_many_relayed_pings");
        }
        let seq_no = shared.effects.next_seq_no();
        self.relays.insert(seq_no, RelayedPing { requester, seq_no: request.seq_no });
        let timeout = shared.config.probe_timeout;
        if request.nack {
            shared.effects.timers.schedule(now + timeout * 4 / 5, Timer::RelayNack(seq_no));
        }
        shared.effects.timers.schedule(now + timeout, Timer::RelayEnd(seq_no));
        let ping = Ping { seq_no, node: request.node.clone(), source: shared.source() };
        shared.send(target, &Message::Ping(ping));
    }

    /// Relays an ack to the requester. Returns `false` if it does not belong to a relayed ping.
    pub(crate) fn ack(&mut self, seq_no: u32, shared: &mut Shared) -> bool {
        let Some(relay) = self.relays.remove(&seq_no) else { return false };
        // The payload is meant for the direct sender of the ping, so it is not relayed.
        shared.send(relay.requester, &Message::Ack(Ack { seq_no: relay.seq_no, payload: Bytes::new() }));
        true
    }

    /// Handles [`Timer::RelayNack`] by sending the requester a nack. An ack that arrives before the timeout is still
    /// relayed.
    pub(crate) fn nack_due(&self, seq_no: u32, shared: &mut Shared) {
        if let Some(relay) = self.relays.get(&seq_no) {
            shared.send(relay.requester, &Message::Nack(Nack { seq_no: relay.seq_no }));
        }
    }

    /// Handles [`Timer::RelayEnd`] by forgetting the relayed ping.
    pub(crate) fn end_due(&mut self, seq_no: u32) {
        self.relays.remove(&seq_no);
    }
}

/// Returns the address to reply to. The ping's own reply address is used only if it has the sender's IP or belongs to
/// the member that the ping names as its source. Otherwise the reply goes to the sender.
pub(crate) fn reply_address(from: SocketAddr, source: Option<&Source>, shared: &Shared) -> Destination {
    let Some((source, named)) = source.and_then(|source| Some((source, source.socket_addr()?))) else {
        return Destination::any_at(from);
    };
    let of_sender = named.ip().to_canonical() == from.ip().to_canonical();
    let of_member = || shared.members.get(&source.node).and_then(|member| member.socket_addr()) == Some(named);
    Destination::any_at(if of_sender || of_member() { named } else { from })
}
