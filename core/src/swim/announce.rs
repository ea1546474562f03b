//! Announces updates by id, and sends them on request, so that each member receives an update about once.
//!
//! 1. A writer's first round carries the whole update. An acknowledged write has thus been sent to several members.
//! 2. Every other transmission to a member that accepts announcements carries only the update's id and size.
//! 3. A member that has not seen the id [requests](fetch) the update, and the announcer [responds](respond).
//!
//! The response is an ordinary user message, so the store merges and relays it like any broadcast. Repair delivers an
//! update that could not be fetched.
//!
//! Sources: Leitão, Pereira, Rodrigues: Epidemic Broadcast Trees, SRDS 2007, "lazy push". Annulus needs no tree, because
//! the gossip rounds already choose the peers.

pub(super) mod fetch;
pub(super) mod respond;
pub(super) mod seen;

use std::time::Instant;

use bytes::Bytes;

use super::gossip::direct::fits_packet;
use super::gossip::transmit_queue::Transmission;
use super::members::member::Member;
use super::shared::Shared;
use crate::wire::compact::{ANNOUNCEMENT_LEN, Announcement, Compact, CompactMessage, is_compact, update_id};
use crate::wire::encode_message;
use crate::wire::message::{Message, NodeName};

/// Maximum length of an update that is always sent whole. Announcing it would add a round trip and save little traffic.
pub(super) const MAX_UNANNOUNCED: usize = 128;

/// Maximum overhead of a message with announcements in its packet, excluding the sender's name.
const OVERHEAD: usize = 8;

impl Shared {
    /// Records that this node has an update. Returns its id, unless updates of its size are always sent whole.
    pub(super) fn see_update(&mut self, now: Instant, update: &[u8]) -> Option<u64> {
        if update.len() <= MAX_UNANNOUNCED || is_compact(update) || !self.audience().accepts_announcements {
            return None;
        }
        let id = update_id(update);
        self.seen.record(now, id, &mut self.effects);
        // If packets need connections, a request adds one. That pays only if it replaces several streams.
        (!self.packets_use_connections || !fits_packet(update.len(), self)).then_some(id)
    }

    /// Returns the messages that deliver these transmissions to `target`.
    pub(super) fn parts_for(&self, target: &Member, transmissions: &[Transmission]) -> Vec<Bytes> {
        let mut parts = Vec::with_capacity(transmissions.len());
        let mut announcements = Vec::new();
        for transmission in transmissions {
            match transmission.update.filter(|_| target.accepts_announcements()) {
                // The stream may not have arrived yet, so the target would request the update as well.
                Some(_) if target.socket_addr().is_some_and(|to| transmission.streamed_to.contains(&to)) => {}
                Some(id) => announcements.push(Announcement { id, size: transmission.update_len() }),
                None if transmission.cost == transmission.message.len() => parts.push(transmission.message.clone()),
                // The packet has room only for an announcement, because all live members accept those. This target is
                // dead or has just appeared, and gets the update by repair.
                None => {}
            }
        }
        if !announcements.is_empty() {
            let room = self.message_budget().saturating_sub(OVERHEAD + self.local.name.as_str().len());
            let messages = announcements.chunks((room / ANNOUNCEMENT_LEN).max(1));
            let messages = messages.map(|some| self.compact(CompactMessage::Announce(some.to_vec())));
            parts.extend(messages.map(|message| encode_message(&Message::User(message))));
        }
        parts
    }

    /// Encodes a compact message from this node.
    pub(super) fn compact(&self, body: CompactMessage) -> Bytes {
        Compact { from: self.local.name.clone(), body }.encode()
    }

    /// Returns whether another member of this name may announce and request updates. Counts a refusal otherwise.
    fn admits_announcer(&mut self, name: &NodeName) -> bool {
        let is_admitted = !self.is_self(name) && self.members.get(name).is_some_and(|one| one.accepts_announcements());
        if !is_admitted {
            self.effects.stats.refuse_message("announcement_from_stranger");
        }
        is_admitted
    }
}
