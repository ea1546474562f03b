//! The latest messages of a gossip store, for whoever looks for what went wrong. Nothing is kept unless
//! [`GossipConfig::history_bytes`](super::GossipConfig::history_bytes) says so.
//!
//! There is a list for each direction. Each takes so many bytes at most, and the oldest messages make room. One that is
//! larger than that by itself is not kept: it would take the place of all others, and have none.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::{GossipConfig, GossipStore};
use crate::clock::Now;
use crate::kv::codec::Codec;
use crate::kv::pair::{KeyValuePair, read_state};
use crate::kv::value::Value;

/// Most names of entries that are kept of one message.
const NAMES: usize = 16;

/// What a message takes besides its bytes and names, about.
const FRAME: usize = 256;

/// On which way a message went.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MessageWay {
    /// A change, said to many.
    Broadcast,
    /// Entries that are still there, in few bytes: see [`wire::compact`](crate::wire::compact).
    Heartbeats,
    /// One key of a whole state, in a push/pull.
    PushPull,
    /// What a comparison of two nodes found missing.
    Repair,
}

/// One key of a message that was sent or received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PastMessage {
    /// Both directions count on by one number.
    pub id: u64,
    /// When, in milliseconds since the Unix epoch.
    pub unix_millis: i64,
    /// Its way.
    pub way: MessageWay,
    /// What was said. Heartbeats have no value.
    pub pair: KeyValuePair,
    /// Names of some of the entries inside: 16 at most.
    pub names: Vec<String>,
    /// How many there are.
    pub entries: usize,
    /// The key's version: when it was sent, or after it was received. 0 of a received message that changed nothing.
    pub version: u64,
}

impl PastMessage {
    /// Bytes of the pair's value on the wire; 0 of heartbeats.
    #[must_use]
    pub fn size(&self) -> usize {
        self.pair.value.len()
    }

    fn cost(&self) -> usize {
        let names: usize = self.names.iter().map(String::len).sum();
        FRAME + self.pair.key.len() + self.pair.codec.len() + self.pair.value.len() + names
    }
}

/// Both lists, the oldest messages first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PastMessages {
    /// What this node sent.
    pub sent: Vec<PastMessage>,
    /// What it received.
    pub received: Vec<PastMessage>,
}

/// Whether a message came or went.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    Sent,
    Received,
}

/// What is kept.
#[derive(Debug, Default)]
pub(super) struct History {
    /// Bytes of each list at most.
    limit: usize,
    last_id: u64,
    sent: Messages,
    received: Messages,
}

#[derive(Debug, Default)]
struct Messages {
    list: VecDeque<Arc<PastMessage>>,
    bytes: usize,
}

impl History {
    pub(super) fn set_limit(&mut self, config: &GossipConfig) {
        self.limit = config.history_bytes;
    }

    /// What was sent, and what was received.
    pub(super) fn lists(&self) -> [&VecDeque<Arc<PastMessage>>; 2] {
        [&self.sent.list, &self.received.list]
    }

    pub(super) fn clear(&mut self) {
        (self.sent, self.received) = Default::default();
    }

    fn add(&mut self, direction: Direction, mut message: PastMessage) {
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

impl GossipStore {
    /// Whether messages are kept: otherwise nobody should go to any trouble for them.
    pub(super) const fn keeps_messages(&self) -> bool {
        self.config.history_bytes > 0
    }

    /// The version that a key has now, for a message that may change it; 0 where nobody will ask.
    pub(super) fn version_before(&self, key: &str) -> u64 {
        if self.keeps_messages() { self.contents.current_version(key) } else { 0 }
    }

    /// Notes a message that was received, if messages are kept. `before` is the key's version before it was taken.
    pub(super) fn note_received(&self, now: Now, way: MessageWay, pair: &KeyValuePair, names: &[String], before: u64) {
        if !self.keeps_messages() {
            return;
        }
        let after = self.contents.current_version(&pair.key);
        let version = if after == before { 0 } else { after };
        self.note(now, Direction::Received, way, pair, names, version);
    }

    /// Notes heartbeats that were received in few bytes, if messages are kept.
    pub(super) fn note_beats(&self, now: Now, key: &str, before: u64, beats: &[(Arc<str>, i64)]) {
        if !self.keeps_messages() {
            return;
        }
        let Some(codec) = self.codecs.of_key(key) else { return };
        let codec = codec.id().to_owned();
        let pair = KeyValuePair { key: key.to_owned(), codec, ..KeyValuePair::default() };
        let names: Vec<String> = beats.iter().map(|(name, _)| name.to_string()).collect();
        self.note_received(now, MessageWay::Heartbeats, &pair, &names, before);
    }

    /// The names of the entries in a pair that was taken, if messages are kept.
    pub(super) fn names_in(&self, pair: &KeyValuePair) -> Vec<String> {
        if !self.keeps_messages() {
            return Vec::new();
        }
        let codec = self.codecs.of_key_and_id(&pair.key, &pair.codec);
        let value = codec.and_then(|codec| codec.decode(&pair.value).ok());
        value.as_ref().map(Value::content).unwrap_or_default()
    }

    /// Notes a message, if messages are kept.
    pub(super) fn note(
        &self,
        now: Now,
        direction: Direction,
        way: MessageWay,
        pair: &KeyValuePair,
        names: &[String],
        version: u64,
    ) {
        if !self.keeps_messages() {
            return;
        }
        let (entries, names) = (names.len(), names.iter().take(NAMES).cloned().collect());
        // A copy: the bytes are part of a packet, which would stay as a whole.
        let pair = KeyValuePair { value: Bytes::copy_from_slice(&pair.value), ..pair.clone() };
        let message = PastMessage { id: 0, unix_millis: now.unix_millis(), way, pair, names, entries, version };
        self.contents.lock().history.add(direction, message);
    }

    /// Counts a state that was sent in a push/pull, and notes its keys, if messages are kept.
    pub fn state_sent(&mut self, now: Now, state: &Bytes) {
        self.stats.states_sent += 1;
        self.stats.state_bytes_sent += state.len() as u64;
        self.note_sent_pairs(now, MessageWay::PushPull, state);
        self.contents.lock().stats = self.stats;
    }

    /// Notes pairs that were sent behind each other, if messages are kept.
    pub(super) fn note_sent_pairs(&self, now: Now, way: MessageWay, pairs: &Bytes) {
        if !self.keeps_messages() {
            return;
        }
        for pair in read_state(pairs.clone(), self.config.max_keys).flatten() {
            let version = self.contents.current_version(&pair.key);
            self.note(now, Direction::Sent, way, &pair, &self.names_in(&pair), version);
        }
    }
}

#[cfg(test)]
#[path = "history_tests.rs"]
mod tests;
