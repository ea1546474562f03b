//! Receives broadcasts, and sends those that are not the result of a commit.

use std::sync::Arc;

use bytes::Bytes;

use super::Sender;
use super::duplicates::message_marker;
use crate::clock::Now;
use crate::kv::gossip::merge::outcome::{Outcome, Source};
use crate::kv::gossip::state::history::Direction;
use crate::kv::gossip::state::stored::Stored;
use crate::kv::gossip::{GossipStore, MessageWay, Output};
use crate::kv::pair::ExtendedPair;
use crate::kv::value::Value;
use crate::wire::message::UserBroadcast;

impl GossipStore {
    /// Merges a key-value pair from a broadcast. Seven in eight broadcasts repeat a pair that was just merged. These
    /// duplicates are skipped without decoding, unless the history is enabled.
    pub(crate) fn merge_broadcast(&mut self, now: Now, message: Bytes) {
        let mark = message_marker(&message, now);
        if self.duplicates.has(&mark) && !self.recorder().is_enabled() {
            return;
        }
        let pair = ExtendedPair::from_bytes(message).ok();
        // Any other outcome may be different next time.
        if self.merge_pair(now, pair.as_ref(), Source::Broadcast) == Ok(Outcome::Changed) {
            self.duplicates.record(mark, self.digests.len());
        }
    }
}

impl Sender<'_> {
    /// Broadcasts some entries or tombstones of a key.
    pub(crate) fn broadcast_part(
        &self,
        now: Now,
        key: Arc<str>,
        stored: &Stored,
        part: &Value,
        version: u64,
        local: bool,
    ) {
        let Ok(pair) = stored.pair(&key, part) else { return };
        let content = part.content();
        self.recorder.record(now, Direction::Sent, MessageWay::Broadcast, &pair, &content, stored.version);
        let broadcast = UserBroadcast {
            content,
            version,
            local,
            annulus_only: self.config.is_annulus_only(&stored.codec.route),
            payload: pair.to_bytes(),
            key,
            beats: Vec::new(),
            retires: Vec::new(),
            removes: None,
        };
        self.contents.lock().outputs.push_back(Output::Broadcast(broadcast));
    }
}
