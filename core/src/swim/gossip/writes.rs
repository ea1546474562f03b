//! The rounds that send a group of local writes before they are acknowledged.
//!
//! A round sends one packet to each target, so a group may need several. It gets about one round per write at most.
//! The targets of a round share their packet, because each would otherwise get a different part of the group.
//!
//! Retransmissions fill the rest of these rounds. The regular rounds would take minutes to send those of a burst. If
//! every round reaches every peer, retransmissions only make up for lost packets, so a burst gets fewer of them until a
//! probe shows packet loss.

use std::time::Instant;

use super::{RoundScope, begin_round, gossip_now, peers_in_direct_reach, round, send_parts, wide_fanout};
use crate::swim::shared::Shared;
use crate::wire::COMPOUND_HEADER;

/// The least number of queued local updates that counts as a burst.
const MIN_BURST: usize = 4;

/// How often a peer in direct reach gets each update of a burst, or its announcement.
const COPIES_IN_BURST: usize = 2;

/// Sends the local updates that this many `writes` have queued.
pub(in crate::swim) fn gossip_writes(now: Instant, writes: usize, shared: &mut Shared) {
    if shared.broadcasts.take_wrote_beats() && !shared.audience().compact {
        // The local writers are waiting, so leave other nodes' heartbeats in the full encoding to the regular round.
        return (0..writes).for_each(|_| round(now, RoundScope::Updates, 1, shared));
    }

    let queued = shared.broadcasts.own_len();
    let peers = if queued < MIN_BURST { None } else { peers_in_direct_reach(now, shared) };
    let burst_limit = peers.and_then(|peers| u32::try_from(COPIES_IN_BURST * peers).ok());
    let [_, user_limit] = shared.retransmit_limits();
    let limit = burst_limit.unwrap_or(user_limit);
    for _ in 1..writes.min(queued) {
        shared_round(now, limit, shared);
        if shared.broadcasts.own_len() == 0 {
            break;
        }
    }

    // This round also carries heartbeats and membership messages, which may leave no room for the last write.
    gossip_now(now, shared);
    if shared.broadcasts.has_unsent() {
        shared_round(now, limit, shared);
    }
    if let Some(limit) = burst_limit {
        shared.broadcasts.drop_own_sent(limit);
    }
}

fn shared_round(now: Instant, limit: u32, shared: &mut Shared) {
    let targets = begin_round(now, RoundScope::Updates, wide_fanout(limit, shared), shared);
    let room = shared.message_budget().saturating_sub(COMPOUND_HEADER);
    let parts = shared.broadcasts.fetch_shared(room, limit, &targets);
    let mut last = None;
    for target in targets {
        let broadcasts = if target.reads_own_types() { &parts.for_annulus } else { &parts.for_others };
        send_parts(&target, &shared.parts_for(&target, broadcasts), &mut last, shared);
    }
}
