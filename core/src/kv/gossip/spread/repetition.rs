//! Repeats this node's recent changes, if their broadcasts were lost or had no recipient.
//!
//! A node may have written a whole store in the last minute. It therefore repeats only Annulus's own records and one
//! slice of the values at once. A transfer delivers the other values. If some member takes no transfers, they follow in
//! further slices instead.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::clock::Now;
use crate::kv::gossip::merge::combine;
use crate::kv::gossip::merge::keyless::QUEUE_SUFFIX;
use crate::kv::gossip::state::stored::{Stored, is_recent};
use crate::kv::gossip::{GossipStore, MergingPeers};
use crate::kv::value::Value;

/// The pause between two slices.
const SLICE_INTERVAL: Duration = Duration::from_millis(100);

/// The least that one key counts towards the size of a slice, in bytes.
const MIN_KEY_BYTES: usize = 512;

/// The values that are still to be repeated.
#[derive(Default)]
pub(crate) struct Repetition {
    pending: VecDeque<Pending>,
    /// The time of the next slice.
    pub(crate) due: Option<Instant>,
}

struct Pending {
    /// The key, as the broadcast queue names it.
    key: Arc<str>,
    size: usize,
}

impl GossipStore {
    /// Begins to send the local changes of the last minute again.
    ///
    /// Call this after the actor that holds the broadcast queue has died. Otherwise its unsent changes would spread
    /// only at the next push/pull. Also call it when the first member that understands Annulus-only values joins.
    pub fn rebroadcast_own(&mut self, now: Now) {
        self.repair().compare_soon(now.mono);
        let mut records = Vec::new();
        let mut values = VecDeque::new();
        let state = self.contents.lock();
        for (key, slot) in
            state.entries.iter().filter(|(_, slot)| slot.own_changed_at().is_some_and(|at| is_recent(at, now)))
        {
            match slot.route().holds_values() {
                true => values.push_back(Pending { key: key.clone(), size: slot.size_bound() }),
                false => records.push(key.clone()),
            }
        }
        for (key, keyless) in state.keyless.iter().filter(|(_, keyless)| keyless.is_own(now)) {
            values.push_back(Pending { key: format!("{key}{QUEUE_SUFFIX}").into(), size: keyless.encoded.len() });
        }
        drop(state);

        for key in records {
            self.rebroadcast(now, key);
        }
        self.repetition.pending = values;
        self.repeat_slice(now, self.config.first_page_bytes());
    }

    /// Like [`GossipStore::rebroadcast_own`], after a writer was told that its change could not be sent.
    pub fn rebroadcast_unsent(&mut self, now: Now) {
        self.rebroadcast_own(now);
        if self.repetition.due.is_some() {
            self.contents.lock().unsent_until = Some(now.mono);
        }
    }

    /// Repeats the changes to `key` if [`GossipStore::rebroadcast_unsent`] may have left them out. Call this before
    /// each write, because a retry changes nothing, and must still not succeed before its change is sent.
    pub fn prepare_retry(&mut self, now: Now, key: &str) {
        let Some(until) = self.contents.lock().unsent_until.filter(|until| is_recent(*until, now)) else { return };
        if self.contents.slot(key).and_then(|slot| slot.own_changed_at()).is_some_and(|at| at <= until) {
            self.rebroadcast(now, key.into());
        }
        if self.has_keyless_removal(now, key) {
            self.rebroadcast(now, format!("{key}{QUEUE_SUFFIX}").into());
        }
    }

    pub(crate) fn continue_repetition(&mut self, now: Now) {
        if self.repetition.due.is_none_or(|due| due > now.mono) {
            return;
        }
        if self.merging_peers == MergingPeers::None {
            self.repetition = Repetition::default();
            return self.fallback.request_transfer(&self.peers, None);
        }
        // A value that exceeds a slice is sent alone.
        let next_size = self.repetition.pending.front().map_or(0, Pending::cost);
        self.repeat_slice(now, self.config.first_page_bytes().max(next_size));
    }

    fn repeat_slice(&mut self, now: Now, mut room: usize) {
        while let Some(next) = self.repetition.pending.pop_front() {
            let Some(rest) = room.checked_sub(next.cost()) else {
                self.repetition.pending.push_front(next);
                self.repetition.due = Some(now.mono + SLICE_INTERVAL);
                return;
            };
            room = rest;
            self.rebroadcast(now, next.key);
        }
        self.repetition = Repetition::default();
    }

    /// Queues this node's recent changes to one key for broadcast again, as far as the key still has them. `key` is
    /// the [key](crate::wire::message::UserBroadcast::key) of the earlier broadcast.
    pub fn rebroadcast(&mut self, now: Now, key: Arc<str>) {
        if let Some(name) = key.strip_suffix(QUEUE_SUFFIX)
            && let Some(keyless) = self.contents.keyless(name)
        {
            self.sender().broadcast_keyless(name, &keyless.tombstones, true);
        }
        let Some(stored) = self.contents.lookup(&key) else { return };
        let Some(change) = stored.remaining_own_change(now) else { return };
        let change = match combine::expiry(now, self.config.left_timeout) {
            Some(before) => change.without_tombstones(Some(before)).0,
            None => change,
        };
        self.sender().broadcast_part(now, key, &stored, &change, stored.version, true);
    }
}

impl Pending {
    fn cost(&self) -> usize {
        self.size.max(MIN_KEY_BYTES)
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
