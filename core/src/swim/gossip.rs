//! Gossip rounds, which send the queued broadcasts to a few random members.
//!
//! Sources: SWIM §4.1; memberlist v0.6.0, state.go, `gossip`.

pub(super) mod audience;
pub(super) mod beat_queue;
pub(super) mod broadcasts;
pub(super) mod direct;
mod key_broadcast;
pub(super) mod transmit_queue;
pub(super) mod writes;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use self::broadcasts::{MIN_TRANSMITS, StreamRound, Streamed, size};
use self::transmit_queue::Oversized;
use super::effects::Effects;
use super::members::member::Member;
use super::members::place::Place;
use super::shared::Shared;
use super::timers::Timer;
use super::zones::Traffic;
use crate::wire::compact::{BEAT_LEN, Beat, CompactMessage};
use crate::wire::message::{MemberState, Message};
use crate::wire::{COMPOUND_HEADER, COMPOUND_PART, encode_message};

/// Maximum overhead of a heartbeat message, excluding the beats and the sender's name.
const BEATS_OVERHEAD: usize = 16;

/// Maximum number of extra heartbeat packets per target and round. Over UDP, this carries about 700 heartbeats per
/// second. At higher rates, each heartbeat is retransmitted less often.
const MAX_BEAT_PACKETS: usize = 8;

/// The number of probe intervals for which a probe without a direct ack counts as evidence of packet loss.
const LOSS_MEMORY: u32 = 60;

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
    /// Whether the next round goes to more members than usual.
    is_wide: bool,
}

/// Delay before an early round, to batch updates that arrive together.
const BATCH_DELAY: Duration = Duration::from_millis(2);

impl EarlyRounds {
    /// Requests an early round. At most four run per gossip interval.
    ///
    /// `is_announced` means that every recipient gets an announcement instead of the update. The round then goes to more
    /// members. Announcements are small, and the extra targets offset the delay of requests.
    pub(super) fn request(&mut self, now: Instant, is_announced: bool, shared: &mut Shared) {
        self.is_wide |= is_announced && !shared.packets_use_connections;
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
        let [_, limit] = shared.retransmit_limits();
        let nodes = if self.is_wide { wide_fanout(limit, shared) } else { shared.config.gossip_nodes };
        *self = Self { at: None, last: Some(now), is_wide: false };
        round(now, RoundScope::Updates, nodes, shared);
    }
}

/// Returns the number of targets of a round that makes half of the `limit` transmissions.
///
/// Two wide rounds reach more members than many narrow ones, whose random targets overlap. With zone-aware routing,
/// rounds keep their usual width, because fewer rounds would cross zones less often.
fn wide_fanout(limit: u32, shared: &Shared) -> usize {
    let wide = if Place::of(&shared.local.meta).is_some() { 0 } else { limit as usize / 2 };
    wide.max(shared.config.gossip_nodes)
}

/// The broadcasts that a round sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RoundScope {
    /// All queued broadcasts.
    All,
    /// Like `All`, between the regular rounds.
    Extra,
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
    let nodes = if shared.broadcasts.has_only_beats() { 1 } else { shared.config.gossip_nodes };
    round(now, RoundScope::Extra, nodes, shared);
}

/// The messages for one target, and the packets that carry them.
struct Encoded {
    parts: Vec<Bytes>,
    crc: bool,
    packets: Vec<Bytes>,
}

/// Sends messages to a target. The targets of a round nearly always get the same messages, so this reuses the `last`
/// compressed and encrypted packets.
fn send_parts(target: &Member, parts: &[Bytes], last: &mut Option<Encoded>, shared: &mut Shared) {
    let Some(to) = target.destination().filter(|_| !parts.is_empty()) else { return };
    // A tag replaces the checksum.
    let crc = target.supports_checksums() && to.tag.is_none();
    last.take_if(|last| last.parts != parts || last.crc != crc);
    let encoded =
        last.get_or_insert_with(|| Encoded { parts: parts.to_vec(), crc, packets: shared.packets(parts, crc) });
    shared.send_packets(to, &encoded.packets);
}

/// Chooses the targets of a round, and streams oversized broadcasts to them. Returns no targets if nothing is queued.
fn begin_round(now: Instant, scope: RoundScope, nodes: usize, shared: &mut Shared) -> Vec<Arc<Member>> {
    let audience = shared.audience();
    shared.broadcasts.clear_without_recipients(audience);
    if shared.broadcasts.len() == 0 {
        return Vec::new();
    }
    let window = shared.config.gossip_to_dead_time;
    let mut targets = shared.choose(Traffic::Gossip, nodes, |member| is_gossip_target(member, now, window));
    if shared.broadcasts.has_annulus_only() {
        targets.extend(shared.missing_ours(&targets, |member| is_gossip_target(member, now, window)));
    }
    if !shared.broadcasts.has_only_beats() {
        stream_oversized(now, scope, &targets, shared);
    }
    targets
}

fn stream_oversized(now: Instant, scope: RoundScope, targets: &[Arc<Member>], shared: &mut Shared) {
    let up_to = match scope {
        // The writer has streamed its update to every member, so relays can wait for the regular rounds.
        RoundScope::Extra | RoundScope::Updates if peers_in_direct_reach(now, shared).is_some() => Streamed::Local,
        RoundScope::Updates => Streamed::Relayed,
        RoundScope::All | RoundScope::Extra => Streamed::Heartbeats,
    };
    let round = StreamRound {
        up_to,
        fits: shared.message_budget().saturating_sub(COMPOUND_HEADER + COMPOUND_PART),
        limit: shared.retransmit_limit(),
        targets,
        members: &shared.members,
        local: &shared.local.name,
    };
    for Oversized { transmission, to } in shared.broadcasts.fetch_oversized(&round) {
        for target in targets {
            let Some(to) = target.destination().filter(|target| to.contains(&target.addr)) else { continue };
            if transmission.update.is_some() && target.accepts_announcements() {
                let announcement = shared.parts_for(target, std::slice::from_ref(&transmission));
                shared.send_parts(to, &announcement, target.supports_checksums());
                continue;
            }
            shared.effects.stats.broadcasts_streamed += 1;
            // Queued messages are encoded for packets. Strip the type byte, because the stream encoder adds its own.
            shared.stream_user(to, transmission.message.slice(1..));
        }
    }
}

/// Returns the number of peers if every round goes to all of them, no recent probe has lost a packet, and all of them
/// find missed updates by comparing digests.
fn peers_in_direct_reach(now: Instant, shared: &mut Shared) -> Option<usize> {
    let memory = shared.config.probe_interval.saturating_mul(LOSS_MEMORY);
    let has_loss = shared.ack_missed_at.is_some_and(|missed| now.saturating_duration_since(missed) < memory);
    if has_loss || shared.audience().others || Place::of(&shared.local.meta).is_some() {
        return None;
    }
    let window = shared.config.gossip_to_dead_time;
    let peers = shared.members.iter().filter(|one| !shared.is_self(&one.name) && is_gossip_target(one, now, window));
    let most = shared.config.gossip_nodes;
    Some(peers.take(most.saturating_add(1)).count()).filter(|peers| (1..=most).contains(peers))
}

fn round(now: Instant, scope: RoundScope, nodes: usize, shared: &mut Shared) {
    let targets = begin_round(now, scope, nodes, shared);
    let room = shared.message_budget().saturating_sub(COMPOUND_HEADER);
    let limits = shared.retransmit_limits();
    let readers = targets.iter().filter(|target| target.reads_compact()).count();
    let beats = if scope == RoundScope::Updates { Vec::new() } else { beats(readers, room, shared) };
    let overflow: Vec<Bytes> = beats.chunks(1).skip(1).flat_map(|message| shared.packets(message, true)).collect();
    let mut last = None;
    for target in targets {
        let Some(to) = target.destination() else { continue };
        let own_types = target.reads_own_types();
        let full_beats = scope != RoundScope::Updates && !target.reads_compact();
        let mut parts = Vec::new();
        let mut left = room;
        if let Some(beats) = beats.first().filter(|_| target.reads_compact()) {
            shared.send_packets(to, &overflow);
            left = left.saturating_sub(beats.len() + COMPOUND_PART);
            parts.push(beats.clone());
        }
        let mut broadcasts = match scope {
            RoundScope::Updates => shared.broadcasts.fetch_user(left, limits[1], own_types),
            RoundScope::All | RoundScope::Extra => shared.broadcasts.fetch(left, limits, own_types),
        };
        if full_beats {
            broadcasts.extend(shared.broadcasts.fetch_full_beats(left.saturating_sub(size(&broadcasts)), limits[0]));
        }
        parts.extend(shared.parts_for(&target, &broadcasts));
        send_parts(&target, &parts, &mut last, shared);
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
    let message =
        |beats: &[Beat]| encode_message(&Message::User(shared.compact(CompactMessage::Beats(beats.to_vec()))));
    first.chunks(half).chain(rest.chunks(whole)).map(message).collect()
}

/// Returns whether a member is a gossip target. Recently dead members are, so that they can refute if they are alive.
fn is_gossip_target(member: &Member, now: Instant, window: Duration) -> bool {
    match member.state {
        MemberState::Alive | MemberState::Suspect => true,
        MemberState::Dead => now.saturating_duration_since(member.since) <= window,
        MemberState::Left => false,
    }
}
