//! Describes the messages that announce, request and deliver updates.

use annulus_core::wire::compact::{Announcement, Compact, CompactMessage, update_id};
use annulus_core::wire::inspect::Inspected;
use annulus_core::wire::{Message, StreamMessage};
use bytes::Bytes;
use serde_json::{Value, json};

/// Returns the description of a message, or `None` if it is of another kind.
pub(super) fn json(message: &Inspected) -> Option<Value> {
    let (Inspected::Packet(Message::User(payload)) | Inspected::Stream(StreamMessage::User(payload))) = message else {
        return None;
    };
    let Compact { from, body } = Compact::decode(payload.clone()).ok()?;
    let describe = |kind: &str, updates: Vec<Value>| json!({ "kind": kind, "from": from.as_str(), "updates": updates });
    match body {
        CompactMessage::Announce(announcements) => {
            Some(describe("announce", announcements.iter().map(announced).collect()))
        }
        CompactMessage::Fetch(ids) => Some(describe("fetch", ids.iter().map(|id| json!({ "id": hex(*id) })).collect())),
        CompactMessage::Updates(updates) => Some(describe("updates", updates.iter().map(delivered).collect())),
        _ => None,
    }
}

fn announced(announcement: &Announcement) -> Value {
    json!({ "id": hex(announcement.id), "bytes": announcement.size })
}

fn delivered(update: &Bytes) -> Value {
    json!({ "id": hex(update_id(update)), "bytes": update.len(), "kv": super::update(update) })
}

/// Formats an id as text, because many JSON parsers would round the number.
fn hex(id: u64) -> String {
    format!("{id:016x}")
}
