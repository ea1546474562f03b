//! Reconnects restarted nodes within seconds. Shard tables need this, because a node that misses gossip would run
//! shards that others own. Values need it, because a seed that restarts alone serves none.
//!
//! * A seed that has no seeds of its own restarts alone. Its peers therefore ping it every second, without naming a
//!   target. If the ack says that the seed does not know the sender, a push/pull follows.
//! * A node that returns on another address gets no gossip until peers release its name. It therefore repeats its
//!   push/pull with the peers that reserved the name until they accept it. Other responses prove nothing, because a
//!   peer that joined after the crash may never have known the old address. Peers do not forward a rejected
//!   announcement, so the node also sends its own to each of them, as a [claim](crate::swim::rules::claims) to the name.
//!   Every node does this, because it is not ready meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rand::RngExt;
use rand::seq::{IndexedRandom, IteratorRandom};

use crate::swim::members::destination::Destination;
use crate::swim::push_pull::merge::is_at;
use crate::swim::shared::Shared;
use crate::swim::timers::{Timer, TimerId};
use crate::wire::message::{Ack, MemberState, Message, Ping, PushNode};

const INTERVAL: Duration = Duration::from_secs(1);

/// Maximum pings per round to missing seeds, and separately to live ones.
const MAX_PINGS: usize = 8;

/// Average number of members of a large cluster that ping live seeds in one round.
const LIVE_SEED_PINGERS: usize = 16;

/// The number of rounds with a push/pull to obtain the name. A conflict that outlasts them is probably with a running
/// process, so only one round in this many has a push/pull afterwards.
const NAME_ATTEMPTS: u32 = 60;

/// Maximum number of peers whose release of the name is awaited. More than one is tracked in case a peer dies.
const MAX_RESERVING_PEERS: usize = 3;

/// How often a node whose name is reserved announces itself to every peer. The repetition covers a lost packet.
const MAX_CLAIMS: u32 = 2;

/// The ack payload that tells the sender of a ping that it is unknown.
const UNKNOWN_SENDER: &[u8] = b"annulus:unknown";

/// Returns the payload for the ack of `ping`. It is empty for probes, which always name their target.
pub(crate) fn ack_payload(ping: &Ping, shared: &Shared) -> Bytes {
    let is_unknown = ping.node.is_empty()
        && !shared.is_leaving
        && ping.source.as_ref().is_some_and(|source| shared.members.get(&source.node).is_none());
    if is_unknown { Bytes::from_static(UNKNOWN_SENDER) } else { Bytes::new() }
}

#[derive(Debug, Default)]
pub(crate) struct FastRejoin {
    /// Whether the seeds are pinged.
    is_enabled: bool,
    /// The timer of the next round, or `None` if a round would do nothing.
    timer: Option<TimerId>,
    /// The unanswered pings of this round, by sequence number.
    pings: BTreeMap<u32, SocketAddr>,
    /// The number of consecutive acks in which a seed did not know this node.
    unknown_to: BTreeMap<SocketAddr, u32>,
    /// The peers whose last response reserved this node's name for another address.
    reserved_by: Vec<SocketAddr>,
    /// The number of rounds since a peer last released the name, or since the wait began.
    rounds_waited: u32,
    /// How often this node has announced itself to every peer.
    claims: u32,
}

impl FastRejoin {
    pub(crate) fn set_enabled(&mut self, now: Instant, enabled: bool, shared: &mut Shared) {
        if let Some(timer) = self.timer.take() {
            shared.effects.timers.cancel(timer);
        }
        self.is_enabled = enabled;
        self.schedule(now, shared);
    }

    /// Schedules a round, unless one is scheduled or it would do nothing.
    fn schedule(&mut self, at: Instant, shared: &mut Shared) {
        if self.timer.is_none() && (self.is_enabled || self.awaits_name(shared)) {
            self.timer = Some(shared.effects.timers.schedule(at, Timer::FastRejoin));
        }
    }

    pub(crate) fn awaits_name(&self, shared: &Shared) -> bool {
        !self.reserved_by.is_empty() && shared.has_live_peers()
    }

    /// Handles [`Timer::FastRejoin`]. Returns the peer for a push/pull to obtain this node's name, if one is due.
    pub(crate) fn due(&mut self, now: Instant, seeds: &[SocketAddr], shared: &mut Shared) -> Option<Destination> {
        self.pings.clear();
        self.timer = None;
        if shared.is_leaving {
            return None;
        }
        self.schedule(now + INTERVAL, shared);
        if self.is_enabled && !shared.config.rejoin_interval.is_zero() {
            self.ping_seeds(seeds, shared);
        }
        if !self.awaits_name(shared) {
            return None;
        }
        self.rounds_waited = self.rounds_waited.wrapping_add(1);
        if self.rounds_waited > NAME_ATTEMPTS && !self.rounds_waited.is_multiple_of(NAME_ATTEMPTS) {
            return None;
        }
        let peers = live_peers(shared);
        let reserving = self.reserved_by.iter().filter_map(|peer| peers.get(peer));
        let rng = &mut shared.effects.rng;
        reserving.choose(rng).or_else(|| peers.values().choose(rng)).copied()
    }

    fn ping_seeds(&mut self, seeds: &[SocketAddr], shared: &mut Shared) {
        self.unknown_to.retain(|seed, _| seeds.contains(seed));
        let peers = live_peers(shared);
        let (live, missing): (Vec<SocketAddr>, Vec<SocketAddr>) =
            seeds.iter().copied().filter(|seed| *seed != shared.local.addr).partition(|seed| peers.contains_key(seed));
        let mut targets: Vec<SocketAddr> = missing.sample(&mut shared.effects.rng, MAX_PINGS).copied().collect();
        // A seed that restarts quickly fails no probe, so it still counts as live.
        if shared.effects.rng.random_range(0..peers.len() + 1) < LIVE_SEED_PINGERS {
            targets.extend(live.sample(&mut shared.effects.rng, MAX_PINGS).copied());
        }
        for to in targets {
            let seq_no = shared.effects.next_seq_no();
            let ping = Ping { seq_no, node: "".into(), source: shared.source() };
            self.pings.insert(seq_no, to);
            shared.send(Destination::any_at(to), &Message::Ping(ping));
        }
    }

    /// Handles an ack, and returns the seed to contact, if any. Contacts that have no effect back off exponentially.
    pub(crate) fn ack(&mut self, ack: &Ack, shared: &Shared) -> Option<SocketAddr> {
        let seed = self.pings.remove(&ack.seq_no)?;
        let count = self.unknown_to.entry(seed).or_default();
        *count = if ack.payload == UNKNOWN_SENDER { count.saturating_add(1) } else { 0 };
        (count.is_power_of_two() && !shared.is_leaving).then_some(seed)
    }

    /// Starts the rounds and announces this node to every peer, if its name is reserved. Call this after merging a
    /// response.
    pub(crate) fn claim_name(&mut self, now: Instant, shared: &mut Shared) {
        if shared.is_leaving || !self.awaits_name(shared) {
            return;
        }
        self.schedule(now + INTERVAL, shared);
        if self.claims < MAX_CLAIMS {
            self.claims += 1;
            announce_to_all(shared);
        }
    }

    /// Handles the members in the response to a push/pull with `from`.
    pub(crate) fn responded(&mut self, from: SocketAddr, nodes: &[PushNode], shared: &mut Shared) {
        // This node dials itself if it has the address of a seed, or of a member that is not yet known to be dead.
        if from == shared.local.addr {
            return;
        }
        let reserved = nodes.iter().any(|node| {
            shared.is_self(&node.name) && node.state != Some(MemberState::Left) && !is_at(node, shared.local.addr)
        });
        let before = self.reserved_by.len();
        let peers = live_peers(shared);
        self.reserved_by.retain(|peer| *peer != from && peers.contains_key(peer));
        if reserved && self.reserved_by.len() < MAX_RESERVING_PEERS {
            self.reserved_by.push(from);
        }
        if !reserved && self.reserved_by.len() < before && !shared.is_leaving {
            self.rounds_waited = 0;
            // Peers release the name at slightly different times, so some have rejected the earlier announcements.
            shared.announce();
            if self.reserved_by.is_empty() {
                announce_to_all(shared);
            }
        }
    }
}

/// Sends this node's announcement directly to every live peer.
pub(crate) fn announce_to_all(shared: &mut Shared) {
    let Some(own) = shared.members.get(&shared.local.name) else { return };
    let announcement = Message::Alive(own.to_alive());
    let peers = shared.members.iter().filter(|member| member.is_live()).filter_map(|member| member.destination());
    let peers: BTreeSet<Destination> = peers.filter(|peer| peer.addr != shared.local.addr).collect();
    for peer in peers {
        shared.send(peer, &announcement);
    }
}

/// Returns the live members by address, except those at this node's address.
fn live_peers(shared: &Shared) -> BTreeMap<SocketAddr, Destination> {
    let peers = shared.members.iter().filter(|member| member.is_live()).filter_map(|member| member.destination());
    peers.filter(|peer| peer.addr != shared.local.addr).map(|peer| (peer.addr, peer)).collect()
}
