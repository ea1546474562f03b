//! Receives broadcasts, and repeats this node's own.

use std::sync::Arc;

use bytes::Bytes;

use super::duplicates::message_marker;
use crate::clock::Now;
use crate::kv::gossip::merge::combine;
use crate::kv::gossip::merge::keyless::QUEUE_SUFFIX;
use crate::kv::gossip::state::Origin;
use crate::kv::gossip::state::history::Direction;
use crate::kv::gossip::state::stored::{Stored, is_recent};
use crate::kv::gossip::{GossipStore, MessageWay, Output};
use crate::kv::pair::ExtendedPair;
use crate::kv::value::Value;
use crate::wire::message::UserBroadcast;

impl GossipStore {
    /// Merges a key-value pair from a broadcast. Seven in eight broadcasts repeat a pair that was just merged. These
    /// duplicates are skipped without decoding, unless the history is enabled.
    pub(crate) fn merge_broadcast(&mut self, now: Now, message: Bytes) {
        let mark = message_marker(&message, now);
        if self.duplicates.has(&mark) && !self.history_enabled() {
            return;
        }
        let version = self.contents.lock().last_version;
        let refused = self.stats.entries_refused;
        self.merge_pair(now, ExtendedPair::from_bytes(message), Origin::Remote, MessageWay::Broadcast);
        // Do not mark a refused update as a duplicate, because it may be accepted next time.
        if self.contents.lock().last_version != version && self.stats.entries_refused == refused {
            self.duplicates.record(mark, self.digests.len());
        }
    }

    /// Queues the local changes of the last minute for broadcast again.
    ///
    /// Call this after the actor that holds the broadcast queue has died. Otherwise its unsent changes would spread
    /// only at the next push/pull. Also call it when the first member that understands Annulus-only values joins.
    pub fn rebroadcast_own(&mut self, now: Now) {
        if self.config.node.is_some() {
            self.comparison.schedule_early(now.mono);
        }
        let recent: Vec<_> = {
            let state = self.contents.lock();
            let recent =
                state.entries.iter().filter(|(_, slot)| slot.own().is_some_and(|own| is_recent(own.last, now)));
            let keyless = state.keyless.iter().filter(|(_, keyless)| keyless.is_own(now));
            let keyless = keyless.map(|(key, _)| format!("{key}{QUEUE_SUFFIX}").into());
            recent.map(|(key, _)| key.clone()).chain(keyless).collect()
        };
        for key in recent {
            self.rebroadcast(now, key);
        }
    }

    /// Queues this node's recent changes to one key for broadcast again, as far as the key still has them. `key` is
    /// the [`UserBroadcast::key`] of the earlier broadcast.
    pub fn rebroadcast(&mut self, now: Now, key: Arc<str>) {
        if let Some(name) = key.strip_suffix(QUEUE_SUFFIX)
            && let Some(keyless) = self.keyless(name)
        {
            self.broadcast_keyless(name, &keyless.tombstones, true);
        }
        let Some(stored) = self.lookup(&key) else { return };
        let Some(change) = stored.remaining_own_change(now) else { return };
        let change = match combine::expiry(now, self.config.left_timeout) {
            Some(before) => change.without_tombstones(Some(before)).0,
            None => change,
        };
        let Ok(pair) = stored.pair(&key, &change) else { return };

        let content = change.content();
        self.record(now, Direction::Sent, MessageWay::Broadcast, &pair, &content, stored.version);
        let broadcast = UserBroadcast {
            content,
            version: stored.version,
            local: true,
            annulus_only: self.is_annulus_only(&stored.codec.route),
            payload: pair.to_bytes(),
            key,
            beats: Vec::new(),
            retires: Vec::new(),
            removes: None,
        };
        self.contents.lock().outputs.push_back(Output::Broadcast(broadcast));
    }
}

impl Stored {
    /// Returns this node's changes, without the parts that have since been removed or replaced. The record of them
    /// lasts while the node keeps writing the key, so it can outlast the tombstones.
    fn remaining_own_change(&self, now: Now) -> Option<Value> {
        let own = &self.own.as_ref()?.change;
        if self.liveness.deleted || own.is_same(&self.value) {
            return Some(own.clone());
        }
        let without = |value: Value, part: Option<Value>| match part {
            Some(part) => value.minus(&part, now),
            None => Some(value),
        };
        let forgotten = own.minus(&self.value, now);
        let newer = self.value.minus(own, now);
        without(without(own.clone(), forgotten)?, newer)
    }
}
