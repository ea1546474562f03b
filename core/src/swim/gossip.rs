//! Gossip rounds, which send the queued broadcasts to a few random members.
//!
//! Sources: SWIM §4.1; memberlist v0.6.0, state.go, `gossip`.

pub(super) mod beat_queue;
pub(super) mod broadcasts;
mod key_broadcast;
pub(super) mod transmit_queue;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;

use self::broadcasts::MIN_TRANSMITS;
use super::effects::Effects;
use super::members::member::Member;
use super::shared::Shared;
use super::timers::Timer;
use super::zones::Traffic;
use crate::wire::compact::{BEAT_LEN, Beat, Compact, CompactMessage};
use crate::wire::message::{MemberState, Message, NodeName};
use crate::wire::{COMPOUND_HEADER, COMPOUND_PART, encode_message};

/// Maximum overhead of a heartbeat message, excluding the beats and the sender's name.
const BEATS_OVERHEAD: usize = 16;

/// Maximum number of extra heartbeat packets per target and round. Over UDP, this carries about 700 heartbeats per
/// second. At higher rates, each heartbeat is retransmitted less often.
const MAX_BEAT_PACKETS: usize = 8;

/// Maximum oversized broadcasts streamed per member and round. Each needs a connection.
const MAX_STREAMS_PER_TARGET: usize = 2;

/// The scheduling state of the periodic rounds. An idle node sets no timer for them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum GossipRounds {
    /// Rounds are disabled because the interval is zero.
    #[default]
    Never,
    /// The next round is scheduled.
    Scheduled,
    /// No broadcast is queued.
    Idle {
        /// When the last round was due; the next one is a multiple of the interval later.
        last: Instant,
    },
}

impl GossipRounds {
    /// Schedules the next round.
    pub(super) fn schedule(&mut self, at: Instant, effects: &mut Effects) {
        effects.timers.schedule(at, Timer::Gossip);
        *self = Self::Scheduled;
    }

    /// Schedules the next round if a broadcast is queued.
    pub(super) fn wake(&mut self, now: Instant, shared: &mut Shared) {
        let Self::Idle { last } = *self else { return };
        if shared.broadcasts.len() == 0 {
            return;
        }
        let interval = shared.config.gossip_interval.as_nanos().max(1);
        let missed = now.saturating_duration_since(last).as_nanos() % interval;
        let wait = Duration::from_nanos(u64::try_from(interval - missed).unwrap_or(u64::MAX));
        self.schedule(now + wait, &mut shared.effects);
    }

    /// Handles [`Timer::Gossip`] by running a round.
    pub(super) fn due(&mut self, now: Instant, due: Instant, shared: &mut Shared) {
        *self = Self::Idle { last: due };
        // Skip every other round while only heartbeats are queued. Some heartbeats are always queued, and sending them
        // is most of the work when every packet needs its own connection.
        if !shared.broadcasts.should_skip_round() {
            gossip(now, shared);
        }
    }
}

/// Schedules early rounds, so that the first members to receive an update relay it within milliseconds.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct EarlyRounds {
    at: Option<Instant>,
    last: Option<Instant>,
}

/// Delay before an early round, to batch updates that arrive together.
const BATCH_DELAY: Duration = Duration::from_millis(2);

impl EarlyRounds {
    /// Requests an early round. At most four run per gossip interval.
    pub(super) fn request(&mut self, now: Instant, shared: &mut Shared) {
        let interval = shared.config.gossip_interval;
        if self.at.is_some() || interval.is_zero() || shared.is_leaving {
            return;
        }
        let soon = now + BATCH_DELAY.min(interval / 4);
        let at = self.last.map_or(soon, |last| soon.max(last + interval / 4));
        self.at = Some(at);
        shared.effects.timers.schedule(at, Timer::EarlyGossip);
    }

    /// Handles [`Timer::EarlyGossip`].
    pub(super) fn due(&mut self, now: Instant, shared: &mut Shared) {
        *self = Self { at: None, last: Some(now) };
        round(now, RoundScope::Updates, shared.config.gossip_nodes, shared);
    }
}

/// The broadcasts that a round sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RoundScope {
    /// All queued broadcasts.
    All,
    /// User broadcasts, except those in the heartbeat queues. Membership messages keep their normal pace, because
    /// retransmissions sent in a burst could all be lost together.
    Updates,
}

/// Runs one full round.
pub(super) fn gossip(now: Instant, shared: &mut Shared) {
    round(now, RoundScope::All, shared.config.gossip_nodes, shared);
}

/// Runs a round immediately. If the round is only for heartbeats, it goes to one member, and the regular rounds spread
/// them further.
pub(super) fn gossip_now(now: Instant, shared: &mut Shared) {
    if shared.broadcasts.take_wrote_beats() && !shared.audience().compact {
        // The local writer is waiting for this round, so leave other nodes' heartbeats in the full encoding to the
        // regular round.
        return round(now, RoundScope::Updates, 1, shared);
    }
    let nodes = if shared.broadcasts.has_only_beats() { 1 } else { shared.config.gossip_nodes };
    round(now, RoundScope::All, nodes, shared);
}

/// The messages for one target, and the packets that carry them.
struct Encoded {
    parts: Vec<Bytes>,
    crc: bool,
    packets: Vec<Bytes>,
}

fn round(now: Instant, scope: RoundScope, nodes: usize, shared: &mut Shared) {
    let audience = shared.audience();
    shared.broadcasts.clear_without_recipients(audience);
    if shared.broadcasts.len() == 0 {
        return;
    }
    let window = shared.config.gossip_to_dead_time;
    let mut targets = shared.choose(Traffic::Gossip, nodes, |member| is_gossip_target(member, now, window));
    if shared.broadcasts.has_annulus_only() {
        targets.extend(shared.missing_ours(&targets, |member| is_gossip_target(member, now, window)));
    }
    let room = shared.message_budget().saturating_sub(COMPOUND_HEADER);
    let limits = shared.retransmit_limits();
    let readers = targets.iter().filter(|target| target.reads_compact()).count();
    let beats = if scope == RoundScope::All { beats(readers, room, shared) } else { Vec::new() };
    let overflow: Vec<Bytes> = beats.chunks(1).skip(1).flat_map(|message| shared.packets(message, true)).collect();
    // The targets nearly always get the same messages, so reuse the compressed and encrypted packets.
    let mut last: Option<Encoded> = None;
    for target in targets {
        let Some(to) = target.socket_addr() else { continue };
        let fits = room.saturating_sub(COMPOUND_PART);
        let own_types = target.reads_own_types();
        let full_beats = scope == RoundScope::All && !target.reads_compact();
        let mut oversized = shared.broadcasts.fetch_oversized(fits, MAX_STREAMS_PER_TARGET, limits[0], own_types);
        if full_beats {
            let left = MAX_STREAMS_PER_TARGET - oversized.len();
            oversized.extend(shared.broadcasts.fetch_oversized_full_beats(fits, left, limits[0]));
        }
        for message in oversized {
            shared.effects.stats.broadcasts_streamed += 1;
            // Queued messages are encoded for packets. Strip the type byte, because the stream encoder adds its own.
            shared.stream_user(to, message.slice(1..));
        }
        let mut parts = Vec::new();
        let mut left = room;
        if let Some(beats) = beats.first().filter(|_| target.reads_compact()) {
            shared.send_packets(to, &overflow);
            left = left.saturating_sub(beats.len() + COMPOUND_PART);
            parts.push(beats.clone());
        }
        if scope == RoundScope::Updates {
            parts.extend(shared.broadcasts.fetch_user(left, limits[1], own_types));
        } else {
            parts.extend(shared.broadcasts.fetch(left, limits, own_types));
        }
        if full_beats {
            let taken: usize = parts.iter().map(|part| part.len() + COMPOUND_PART).sum();
            parts.extend(shared.broadcasts.fetch_full_beats(room.saturating_sub(taken), limits[0]));
        }
        if parts.is_empty() {
            continue;
        }
        let crc = target.supports_checksums();
        let packets = match last.take() {
            Some(last) if last.parts == parts && last.crc == crc => last.packets,
            _ => shared.packets(&parts, crc),
        };
        shared.send_packets(to, &packets);
        last = Some(Encoded { parts, crc, packets });
    }
}

/// Encodes the queued heartbeats for `readers` recipients. The first message uses at most half of a packet, leaving the
/// rest for other broadcasts. Each further message fills its own packet.
fn beats(readers: usize, room: usize, shared: &mut Shared) -> Vec<Bytes> {
    let Ok(times @ 1..) = u32::try_from(readers) else { return Vec::new() };
    let from = &shared.local.name;
    let fit = |room: usize| (room.saturating_sub(from.as_str().len() + BEATS_OVERHEAD) / BEAT_LEN).max(1);
    let half = fit(room / 2);
    let whole = fit(room);
    // The transmit limit does not grow with the cluster. Each member's chance of missing a heartbeat stays the same,
    // and a member that misses one gets the next.
    let beats = shared.broadcasts.beats.fetch(half + MAX_BEAT_PACKETS * whole, times, MIN_TRANSMITS);
    let (first, rest) = beats.split_at(half.min(beats.len()));
    let message = |beats: &[Beat]| {
        encode_message(&Message::User(
            Compact { from: from.clone(), body: CompactMessage::Beats(beats.to_vec()) }.encode(),
        ))
    };
    first.chunks(half).chain(rest.chunks(whole)).map(message).collect()
}

/// Sends a message to a random alive member that supports the compact encoding.
pub(super) fn send_compact(bytes: Bytes, shared: &mut Shared) {
    let target = shared.choose(Traffic::Comparison, 1, |member| member.state == MemberState::Alive);
    if let Some(member) = target.first() {
        send_user(&member.name, bytes, shared);
    }
}

/// Returns whether a member is a gossip target. Recently dead members are, so that they can refute if they are alive.
fn is_gossip_target(member: &Member, now: Instant, window: Duration) -> bool {
    match member.state {
        MemberState::Alive | MemberState::Suspect => true,
        MemberState::Dead => now.saturating_duration_since(member.since) <= window,
        MemberState::Left => false,
    }
}

/// Sends a user message to one member: as a packet if it fits, otherwise over a stream.
///
/// Source: memberlist v0.6.0, memberlist.go, `SendBestEffort` and `SendReliable`, between which its caller chooses.
pub(super) fn send_user(to: &NodeName, bytes: Bytes, shared: &mut Shared) {
    let Some(member) = shared.members.get(to) else {
        return shared.effects.stats.refuse_message("send_to_unknown_member");
    };
    let crc = member.supports_checksums();
    let Some(to): Option<SocketAddr> = member.socket_addr() else { return };
    let message = encode_message(&Message::User(bytes.clone()));
    if message.len() <= shared.message_budget() {
        shared.send_parts(to, &[message], crc);
    } else {
        shared.stream_user(to, bytes);
    }
}
