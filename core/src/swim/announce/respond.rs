//! Responds to requests for announced updates.
//!
//! A small request causes a large response. Only members get one, either at their known address or on the stream that
//! carried the request, and its size is limited.

use std::collections::BTreeMap;
use std::time::Instant;

use bytes::Bytes;

use crate::rate::{Rate, TokenBucket};
use crate::swim::gossip::direct::send_user;
use crate::swim::shared::Shared;
use crate::wire::compact::{CompactMessage, MAX_FETCHED};
use crate::wire::message::{NodeName, StreamMessage};
use crate::wire::{Label, encode_reply};

/// Maximum bytes of updates in the packets that respond to one request. More could overflow the requester's socket.
pub(super) const MAX_IN_PACKETS: usize = 32 << 10;

/// Maximum bytes of updates in a response on a stream. A larger update travels alone.
pub(super) const MAX_ON_STREAM: usize = 1 << 20;

/// The rate at which a member is sent requested updates in packets. It is the rate of packets that the member accepts.
const UPDATES_PER_MEMBER: Rate = Rate { per_second: 20_000.0, burst: 40_000 };

/// The rate limits of the members that have recently requested updates.
#[derive(Debug, Default)]
pub(crate) struct Responses(BTreeMap<NodeName, TokenBucket>);

impl Responses {
    /// Responds to a request that arrived in a packet.
    pub(crate) fn in_packets(&mut self, now: Instant, to: &NodeName, ids: &[u64], shared: &mut Shared) {
        let mut updates = Vec::new();
        for update in requested(to, ids, MAX_IN_PACKETS, shared) {
            let bucket = self.0.entry(to.clone()).or_default();
            if update.len() > MAX_IN_PACKETS || !bucket.try_acquire(now, UPDATES_PER_MEMBER) {
                shared.effects.stats.refuse_message("too_many_requested_updates");
                break;
            }
            updates.push(update);
        }
        send_user(to, updates, shared);
    }

    /// Forgets the limits that are no longer in force.
    pub(crate) fn expire(&mut self, now: Instant) {
        self.0.retain(|_, bucket| !bucket.is_full(now, UPDATES_PER_MEMBER));
    }
}

/// Returns the response to a request that arrived on a stream with this `label`.
pub(crate) fn on_stream(to: &NodeName, ids: &[u64], label: &Label, shared: &mut Shared) -> Bytes {
    let updates = requested(to, ids, MAX_ON_STREAM, shared);
    let response = StreamMessage::User(shared.compact(CompactMessage::Updates(updates)));
    encode_reply(&response, &shared.config.packet, label, &mut shared.effects.nonces)
}

/// Returns the requested updates that this node still offers: the first one, and others up to `room` bytes in all.
fn requested(by: &NodeName, ids: &[u64], room: usize, shared: &mut Shared) -> Vec<Bytes> {
    let mut updates = Vec::new();
    if !shared.admits_announcer(by) {
        return updates;
    }
    let mut size = 0;
    for (index, id) in ids.iter().enumerate() {
        let update = shared.broadcasts.offered(*id);
        size += update.as_ref().map_or(0, Bytes::len);
        if index == MAX_FETCHED || (size > room && !updates.is_empty()) {
            shared.effects.stats.refuse_message("too_many_requested_updates");
            break;
        }
        match update {
            Some(update) => updates.push(update),
            None => shared.effects.stats.refuse_message("requested_update_unknown"),
        }
    }
    updates
}
