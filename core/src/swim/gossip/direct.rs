//! Sends user messages to single members.

use bytes::Bytes;

use super::broadcasts::MAX_IN_PACKET;
use crate::swim::shared::Shared;
use crate::swim::zones::Traffic;
use crate::wire::message::{MemberState, Message, NodeName};
use crate::wire::{COMPOUND_HEADER, COMPOUND_PART, encode_message};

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
    let Some(to) = member.socket_addr() else { return };

    let budget = shared.message_budget();
    let mut parts = Vec::new();
    let mut size = COMPOUND_HEADER;
    for bytes in messages {
        // The encoding adds a type byte.
        if bytes.len() >= budget.min(MAX_IN_PACKET) {
            shared.stream_user(to, bytes);
            continue;
        }
        let message = encode_message(&Message::User(bytes));
        if size + COMPOUND_PART + message.len() > budget {
            shared.send_parts(to, &parts, crc);
            parts.clear();
            size = COMPOUND_HEADER;
        }
        size += COMPOUND_PART + message.len();
        parts.push(message);
    }
    shared.send_parts(to, &parts, crc);
}
