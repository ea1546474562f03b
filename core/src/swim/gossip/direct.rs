//! Sends user messages to single members.

use bytes::Bytes;

use super::broadcasts::MAX_IN_PACKET;
use crate::swim::shared::Shared;
use crate::swim::zones::Traffic;
use crate::wire::encode_message;
use crate::wire::message::{MemberState, Message, NodeName};

/// Sends a message to a random alive member that supports the compact encoding.
pub(in crate::swim) fn send_compact(bytes: Bytes, shared: &mut Shared) {
    let target = shared.choose(Traffic::Comparison, 1, |member| member.state == MemberState::Alive);
    if let Some(member) = target.first() {
        send_user(&member.name, vec![bytes], shared);
    }
}

/// Sends user messages to one member. They share packets, and each message that fits in none gets a stream.
///
/// Source: memberlist v0.6.0, memberlist.go, `SendBestEffort` and `SendReliable`, between which its caller chooses.
pub(in crate::swim) fn send_user(to: &NodeName, messages: Vec<Bytes>, shared: &mut Shared) {
    let Some(member) = shared.members.get(to) else {
        return messages.iter().for_each(|_| shared.effects.stats.refuse_message("send_to_unknown_member"));
    };
    let crc = member.supports_checksums();
    let Some(to) = member.destination() else { return };

    let mut parts = Vec::new();
    for bytes in messages {
        match fits_packet(bytes.len(), shared) {
            true => parts.push(encode_message(&Message::User(bytes))),
            false => shared.stream_user(to, bytes),
        }
    }
    shared.send_parts(to, &parts, crc);
}

/// Returns whether a user message of this length goes to another Annulus node in a packet.
pub(in crate::swim) fn fits_packet(len: usize, shared: &Shared) -> bool {
    // The encoding adds a type byte.
    len < shared.message_budget().min(MAX_IN_PACKET)
}
