//! A history of recent gossip messages, for debugging. Disabled unless
//! [`GossipConfig::history_bytes`](crate::kv::gossip::GossipConfig::history_bytes) is set.
//!
//! Each direction has its own list with that byte limit, and the oldest messages are evicted first. A message larger
//! than the limit is not recorded, because it would evict all others and still not fit.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use crate::clock::Now;
use crate::kv::codec::{Codec, Codecs};
use crate::kv::gossip::{Contents, GossipConfig, GossipStore};
use crate::kv::pair::{KeyValuePair, read_state};
use crate::kv::value::Value;

/// Maximum number of entry names recorded per message.
const MAX_NAMES: usize = 16;

/// Approximate per-message overhead in bytes, excluding the payload and names.
const MESSAGE_OVERHEAD: usize = 256;

/// The mechanism by which a gossip message was sent or received.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MessageWay {
    /// A change gossiped to many members.
    Broadcast,
    /// Heartbeats in the compact encoding used between Annulus nodes.
    Heartbeats,
    /// One key of a full state exchange (push/pull).
    PushPull,
    /// Entries that a comparison between two nodes found to be missing.
    Repair,
}

/// One key of a message that was sent or received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordedMessage {
    /// A sequence number, shared by both directions.
    pub id: u64,
    /// The time of the message, in milliseconds since the Unix epoch.
    pub unix_millis: i64,
    /// How the message was carried.
    pub way: MessageWay,
    /// The message's content. Heartbeats have no value.
    pub pair: KeyValuePair,
    /// The names of up to 16 entries in the message.
    pub names: Vec<String>,
    /// The total number of entries in the message.
    pub entries: usize,
    /// The key's local version when the message was sent, or after it was merged. 0 for a received message that changed
    /// nothing.
    pub version: u64,
}

impl RecordedMessage {
    /// Returns the size of the encoded value in bytes, or 0 for heartbeats.
    #[must_use]
    pub fn size(&self) -> usize {
        self.pair.value.len()
    }

    fn cost(&self) -> usize {
        let names: usize = self.names.iter().map(String::len).sum();
        MESSAGE_OVERHEAD + self.pair.key.len() + self.pair.codec.len() + self.pair.value.len() + names
    }
}

/// The recorded messages, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecordedMessages {
    /// Messages that this node sent.
    pub sent: Vec<RecordedMessage>,
    /// Messages that this node received.
    pub received: Vec<RecordedMessage>,
}

/// Whether a message was sent or received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    Sent,
    Received,
}

/// The recorded messages.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// Maximum bytes per list.
    limit: usize,
    last_id: u64,
    sent: Messages,
    received: Messages,
}

#[derive(Debug, Default)]
struct Messages {
    list: VecDeque<Arc<RecordedMessage>>,
    bytes: usize,
}

impl History {
    pub(crate) fn set_limit(&mut self, config: &GossipConfig) {
        self.limit = config.history_bytes;
    }

    /// Returns the sent list and the received list.
    pub(crate) fn lists(&self) -> [&VecDeque<Arc<RecordedMessage>>; 2] {
        [&self.sent.list, &self.received.list]
    }

    pub(crate) fn clear(&mut self) {
        (self.sent, self.received) = Default::default();
    }

    fn add(&mut self, direction: Direction, mut message: RecordedMessage) {
        self.last_id += 1;
        message.id = self.last_id;
        let messages = match direction {
            Direction::Sent => &mut self.sent,
            Direction::Received => &mut self.received,
        };
        if message.cost() > self.limit {
            return;
        }
        messages.bytes += message.cost();
        messages.list.push_back(Arc::new(message));
        while messages.bytes > self.limit
            && let Some(oldest) = messages.list.pop_front()
        {
            messages.bytes -= oldest.cost();
        }
    }
}

/// Adds messages to the history.
#[derive(Clone, Copy)]
pub(crate) struct Recorder<'a> {
    pub(crate) config: &'a GossipConfig,
    pub(crate) codecs: &'a Codecs,
    pub(crate) contents: &'a Contents,
}

impl Recorder<'_> {
    /// Returns `true` if the history is enabled.
    pub(crate) const fn is_enabled(&self) -> bool {
        self.config.history_bytes > 0
    }

    /// Returns the key's version before a message is merged, or 0 if the history is disabled.
    pub(crate) fn version_before(&self, key: &str) -> u64 {
        if self.is_enabled() { self.contents.current_version(key) } else { 0 }
    }

    /// Records a received message. `before` is the key's version before the merge.
    pub(crate) fn record_received(
        &self,
        now: Now,
        way: MessageWay,
        pair: &KeyValuePair,
        names: &[String],
        before: u64,
    ) {
        if !self.is_enabled() {
            return;
        }
        let after = self.contents.current_version(&pair.key);
        let version = if after == before { 0 } else { after };
        self.record(now, Direction::Received, way, pair, names, version);
    }

    /// Records received compact heartbeats.
    pub(crate) fn record_heartbeats(&self, now: Now, key: &str, before: u64, beats: &[(Arc<str>, i64)]) {
        if !self.is_enabled() {
            return;
        }
        let Some(codec) = self.codecs.of_key(key) else { return };
        let codec = codec.id().to_owned();
        let pair = KeyValuePair { key: key.to_owned(), codec, ..KeyValuePair::default() };
        let names: Vec<String> = beats.iter().map(|(name, _)| name.to_string()).collect();
        self.record_received(now, MessageWay::Heartbeats, &pair, &names, before);
    }

    /// Returns the entry names in a pair, or nothing if the history is disabled.
    pub(crate) fn names_in(&self, pair: &KeyValuePair) -> Vec<String> {
        if !self.is_enabled() {
            return Vec::new();
        }
        let codec = self.codecs.key_codec_with_id(&pair.key, &pair.codec);
        let value = codec.and_then(|codec| codec.decode_partly(&pair.value, None).ok());
        value.as_ref().map(Value::content).unwrap_or_default()
    }

    /// Records a message if the history is enabled.
    pub(crate) fn record(
        &self,
        now: Now,
        direction: Direction,
        way: MessageWay,
        pair: &KeyValuePair,
        names: &[String],
        version: u64,
    ) {
        if !self.is_enabled() {
            return;
        }
        let entries = names.len();
        let names = names.iter().take(MAX_NAMES).cloned().collect();
        // Copy the bytes, because a slice would keep the whole packet alive.
        let pair = KeyValuePair { value: Bytes::copy_from_slice(&pair.value), ..pair.clone() };
        let message = RecordedMessage { id: 0, unix_millis: now.unix_millis(), way, pair, names, entries, version };
        self.contents.lock().history.add(direction, message);
    }

    /// Records a sequence of sent pairs.
    pub(crate) fn record_sent_pairs(&self, now: Now, way: MessageWay, pairs: &Bytes) {
        if !self.is_enabled() {
            return;
        }
        for pair in read_state(pairs.clone(), self.config.max_keys_with_reserve()).flatten() {
            let version = self.contents.current_version(&pair.key);
            self.record(now, Direction::Sent, way, &pair, &self.names_in(&pair), version);
        }
    }
}

impl GossipStore {
    pub(crate) fn recorder(&self) -> Recorder<'_> {
        Recorder { config: &self.config, codecs: &self.codecs, contents: &self.contents }
    }

    /// Counts a state sent in a push/pull, and records its keys if the history is enabled.
    pub fn state_sent(&mut self, now: Now, state: &Bytes) {
        self.stats.states_sent += 1;
        self.stats.state_bytes_sent += state.len() as u64;
        self.recorder().record_sent_pairs(now, MessageWay::PushPull, state);
        self.contents.lock().stats = self.stats;
    }
}

#[cfg(test)]
mod tests;
