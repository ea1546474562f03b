//! Response bodies for the store and the gossip message history.

use annulus_core::kv::gossip::MessageWay;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The response to `GET /api/v1/kv`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StoreKeys {
    /// The keys, sorted.
    pub keys: Vec<String>,
    /// The prefixes under which access rules may hide further keys, if the request used `hidden`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hidden: Vec<String>,
}

/// The response of `/api/v1/catch-up`. `waiting` and `problems` are empty if the node has caught up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CatchUp {
    /// Each prefix that the node is catching up on, with its progress.
    pub waiting: Vec<String>,
    /// The texts of the problems `catch_up_stalled` and `catch_up_incomplete`.
    pub problems: Vec<String>,
    /// The doubts about the values that a `DELETE` has ended.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ended: Vec<String>,
}

/// The response to `GET /api/v1/kv/{key}`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StoreEntry {
    /// The key.
    pub key: String,
    /// The key's version. It is only meaningful to the node or Consul cluster that assigned it.
    pub version: u64,
    /// The ID of the value's codec.
    pub codec: String,
    /// The value.
    pub value: Value,
}

/// An event of a key watch. A watch sends the current value first, then each change.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StoreChange {
    /// The key.
    pub key: String,
    /// The key's version, or `None` if the key does not exist.
    pub version: Option<u64>,
    /// The value. Null if the key does not exist or its value has no JSON form.
    pub value: Value,
    /// Whether `value` has only the entries that changed since the key's previous event. Needs `changes=true`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub partial: bool,
}

/// The response to `PUT /api/v1/kv/{key}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Written {
    /// Whether the write changed the value.
    pub written: bool,
    /// The key's current version.
    pub version: Option<u64>,
    /// The other nodes that confirmed the write, if the request used `confirm`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub confirmed_by: Vec<String>,
    /// The members whose disks confirmed the write, if the request used `disks`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub on_disks: Vec<String>,
}

/// The response to `DELETE /api/v1/kv/{key}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Deleted {
    /// Always `true`, whether or not the key existed.
    pub deleted: bool,
    /// The members whose disks confirmed the delete, if the request used `disks`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub on_disks: Vec<String>,
}

/// The response to `GET /api/v1/messages`: recent gossip messages about keys, newest first, at most 1,000 per
/// direction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Messages {
    /// Messages that this node sent.
    pub sent: Vec<GossipedMessage>,
    /// Messages that this node received.
    pub received: Vec<GossipedMessage>,
}

/// The part of a gossip message that concerns one key. Also the response to `GET /api/v1/messages/{id}`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GossipedMessage {
    /// A sequence number, shared between sent and received messages.
    pub id: u64,
    /// The time of sending or receipt, in milliseconds since the Unix epoch.
    pub unix_ms: i64,
    /// The mechanism that carried the message.
    pub way: MessageWay,
    /// The key.
    pub key: String,
    /// The ID of the value's codec.
    pub codec: String,
    /// Whether the message marks the key as deleted.
    pub deleted: bool,
    /// The size of the value in bytes, or 0 for heartbeats.
    pub bytes: usize,
    /// This node's version of the key: at the time of sending for a sent message, and after the merge for a received
    /// one. `None` if a received message changed nothing.
    pub version: Option<u64>,
    /// The number of entries in the value.
    pub entries: usize,
    /// The names of up to 16 entries.
    pub names: Vec<String>,
    /// The value as JSON. Present only when a single message is requested and its codec has a JSON form.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<Value>,
}

/// The response to `DELETE /api/v1/messages`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MessagesForgotten {
    /// Always `true`.
    pub forgotten: bool,
}

/// The response to `POST /api/v1/import`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Imported {
    /// The result for each key, in the order of the backup.
    pub keys: Vec<super::ImportedKey>,
    /// The needed and the free capacity. Present in a dry run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity: Option<super::ImportCapacity>,
}
