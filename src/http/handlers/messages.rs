//! Handlers for the gossip message history (`memberlist.message_history_buffer_bytes`).

use annulus_core::kv::gossip::{Contents, RecordedMessage};
use serde::Serialize;

use super::json_form::JsonForm;
use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::http::response::{Response, json};
use crate::http::types::{GossipedMessage, Messages, MessagesForgotten};
use crate::node::Node;

/// Maximum messages per direction in a response.
const MAX_MESSAGES: usize = 1000;

pub(crate) async fn list(call: Call) -> Result<Response, ApiError> {
    call.allow_only(&[])?;
    Ok(json(&messages(history(call.node())?, MAX_MESSAGES)))
}

/// Returns the latest messages in each direction, newest first.
pub(crate) fn messages(history: &Contents, most: usize) -> Messages {
    let past = history.past_messages();
    let latest = |messages: Vec<RecordedMessage>| messages.iter().rev().take(most).map(to_response).collect();
    Messages { sent: latest(past.sent), received: latest(past.received) }
}

fn to_response(message: &RecordedMessage) -> GossipedMessage {
    GossipedMessage {
        id: message.id,
        unix_ms: message.unix_millis,
        way: message.way,
        key: message.pair.key.clone(),
        codec: message.pair.codec.clone(),
        deleted: message.pair.deleted,
        bytes: message.size(),
        version: (message.version > 0).then_some(message.version),
        entries: message.entries,
        names: message.names.clone(),
        value: None,
    }
}

/// A [`GossipedMessage`] whose value is serialised without a `serde_json::Value` tree.
#[derive(Serialize)]
struct WholeMessage {
    #[serde(flatten)]
    message: GossipedMessage,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<JsonForm>,
}

pub(crate) async fn show(call: Call) -> Result<Response, ApiError> {
    call.allow_only(&[])?;
    let id = call.name("id").parse().map_err(|_| ApiError::bad_request("the message ID must be a number"))?;
    let message = history(call.node())?.past_message(id);
    let message = message.ok_or_else(|| ApiError::not_found(format!("message {id} is not in the history")))?;
    let pair = &message.pair;
    let codec = call.node().codecs().for_key_and_id(&pair.key, &pair.codec);
    // Omit the value for heartbeats, which have none, and for messages that cannot be decoded.
    let value = codec.filter(|_| !pair.value.is_empty()).and_then(|codec| {
        let value = codec.decode_partly(&pair.value, None).ok()?;
        JsonForm::of(&*codec, &value).ok()
    });
    Ok(json(&WholeMessage { message: to_response(&message), value }))
}

pub(crate) async fn forget(call: Call) -> Result<Response, ApiError> {
    call.allow_only(&[])?;
    history(call.node())?.forget_past_messages();
    Ok(json(&MessagesForgotten { forgotten: true }))
}

fn history(node: &Node) -> Result<&Contents, ApiError> {
    let reason = "this node keeps no messages; set memberlist.message_history_buffer_bytes (memberlist store only)";
    node.message_history().ok_or_else(|| ApiError::not_found(reason))
}
