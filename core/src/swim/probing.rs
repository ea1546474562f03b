//! Failure detection. One member is probed per interval, in round-robin order.
//!
//! A probe starts with a ping. If no ack arrives in time, other members (helpers) are asked to ping the target, and a
//! stream ping is tried. The target is suspected only if all of these fail. A helper that cannot reach the target sends
//! a nack before the probe ends. A missing nack therefore suggests that this node is slow or isolated, and worsens its
//! local health score.
//!
//! Sources: SWIM §3.1 (ping, then ping-req) and §4.3 (each in turn, in a random order); Lifeguard, "LHA-Probe" (nacks,
//! and an interval that grows with the health score); memberlist v0.6.0, state.go, `probe` and `probeNode`.

pub(super) mod awareness;
pub(super) mod fallbacks;
pub(super) mod reachability;
pub(super) mod responder;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use self::fallbacks::{Detour, Detours, ProbeWay};
use super::api::ExchangeId;
use super::members::destination::Destination;
use super::members::member::Member;
use super::shared::Shared;
use super::timers::{Timer, TimerId};
use crate::wire::encode_message;
use crate::wire::message::{Ack, IndirectPing, MemberState, Message, Nack, NodeName, Ping, StreamMessage, Suspect};

/// The prober's position in the member table, and the probe in progress.
#[derive(Debug, Default)]
pub(super) struct Probing {
    /// The table index of the next candidate.
    cursor: usize,
    current: Option<Probe>,
    /// Whether the next probe became due while the current one was still running. If so, it starts as soon as the
    /// current one ends.
    overdue: bool,
    detours: Detours,
    /// The target of the last successful probe, until the caller takes it.
    pub(super) responder: Option<NodeName>,
}

/// The probe in progress.
#[derive(Debug)]
struct Probe {
    seq_no: u32,
    target: NodeName,
    incarnation: u32,
    started: Instant,
    deadline: Instant,
    timers: [TimerId; 2],
    nacks_expected: u32,
    nacks: u32,
    /// The members asked to ping the target.
    helpers: Vec<SocketAddr>,
    stream: Option<ExchangeId>,
    stream_acked: bool,
}

impl Probing {
    /// Returns the live members that responded to their last probe only through a fallback path.
    pub(super) fn detours(&self) -> &Arc<BTreeMap<NodeName, Detour>> {
        self.detours.all()
    }

    /// Returns the target of the current probe, if its pings have this sequence number.
    pub(super) fn target_of(&self, seq_no: u32) -> Option<&NodeName> {
        self.current.as_ref().filter(|probe| probe.seq_no == seq_no).map(|probe| &probe.target)
    }

    /// Forgets a member that has died or left.
    pub(super) fn forget(&mut self, name: &NodeName) {
        self.detours.forget(name);
    }

    /// Handles [`Timer::Probe`], the start of an interval.
    pub(super) fn interval_due(&mut self, now: Instant, due: Instant, shared: &mut Shared) {
        shared.effects.timers.schedule_next(now, due, shared.config.probe_interval, Timer::Probe);
        if self.current.is_some() {
            self.overdue = true;
        } else {
            self.probe_next(now, shared);
        }
    }

    /// Starts the next probe if it became due during the one that just ended.
    pub(super) fn begin_overdue(&mut self, now: Instant, shared: &mut Shared) {
        if self.overdue {
            self.probe_next(now, shared);
        }
    }

    /// Probes the next live member in table order, making at most one pass. At the end of the table, removes long-dead
    /// members and shuffles the rest (memberlist v0.6.0, state.go, `resetNodes`).
    fn probe_next(&mut self, now: Instant, shared: &mut Shared) {
        self.overdue = false;
        for _ in 0..=shared.members.len() {
            let Some(member) = shared.members.at(self.cursor) else {
                self.cursor = 0;
                let after = shared.config.gossip_to_dead_time;
                shared.members.reap(&shared.local.name, after, now, &mut shared.effects.rng);
                continue;
            };
            self.cursor += 1;
            if member.is_live() && !shared.is_self(&member.name) {
                let target = Arc::clone(member);
                return self.probe(now, &target, shared);
            }
        }
    }

    fn probe(&mut self, now: Instant, target: &Member, shared: &mut Shared) {
        let Some(to) = target.destination() else { return };
        let score = shared.awareness.score();
        shared.effects.stats.probes_started += 1;
        shared.effects.stats.probes_degraded += u64::from(score > 0);

        let seq_no = shared.effects.next_seq_no();
        // A worse health score lengthens the probe as a whole, but not the timeout of the direct ping.
        let deadline = now + shared.config.probe_interval * (score + 1);
        let timeout = (now + shared.config.probe_timeout).min(deadline);
        let timers = [
            shared.effects.timers.schedule(timeout, Timer::ProbeTimeout(seq_no)),
            shared.effects.timers.schedule(deadline, Timer::ProbeEnd(seq_no)),
        ];
        self.current = Some(Probe {
            seq_no,
            target: target.name.clone(),
            incarnation: target.incarnation,
            started: now,
            deadline,
            timers,
            nacks_expected: 0,
            nacks: 0,
            helpers: Vec::new(),
            stream: None,
            stream_acked: false,
        });
        send_ping(to, target, seq_no, shared);
    }

    /// Handles [`Timer::ProbeTimeout`]: the direct ping timed out, so tries the helpers and a stream.
    pub(super) fn timeout_due(&mut self, now: Instant, seq_no: u32, shared: &mut Shared) {
        let Some(probe) = self.current.as_mut().filter(|probe| probe.seq_no == seq_no) else { return };
        let Some(target) = shared.members.get(&probe.target).cloned() else { return };
        shared.ack_missed_at = Some(now);
        probe.send_indirect_pings(&target, shared);
        probe.send_stream_ping(now, &target, shared);
    }

    /// Handles a stream reply. Returns `false` if it does not belong to the current probe.
    pub(super) fn stream_reply(&mut self, exchange: ExchangeId, reply: Option<&StreamMessage>) -> bool {
        let Some(probe) = self.current.as_mut().filter(|probe| probe.stream == Some(exchange)) else {
            return false;
        };
        // Do not end the probe yet: an ack may still arrive and show that packets, which gossip needs, get through.
        probe.stream_acked = matches!(reply, Some(StreamMessage::Ack(ack)) if ack.seq_no == probe.seq_no);
        true
    }

    /// Handles an ack. Returns `false` if it does not belong to the current probe.
    pub(super) fn ack(&mut self, now: Instant, from: SocketAddr, ack: &Ack, shared: &mut Shared) -> bool {
        let Some(probe) = self.current.take_if(|probe| probe.seq_no == ack.seq_no) else { return false };
        for timer in probe.timers {
            shared.effects.timers.cancel(timer);
        }
        let by_helper = probe.helpers.iter().any(|helper| is_same_address(*helper, from));
        shared.effects.stats.probes_saved_by_helpers += u64::from(by_helper);
        if !by_helper {
            // Let a slow sample fade over a few probes, because those go to members at different distances.
            shared.round_trip = now.saturating_duration_since(probe.started).max(shared.round_trip * 7 / 8);
        }
        let way = if by_helper { ProbeWay::Helpers } else { ProbeWay::Packets };
        self.detours.record(now, &probe.target, way);
        shared.answered_by(&probe.target, way);
        self.responder = Some(probe.target);
        shared.awareness.improve();
        self.begin_overdue(now, shared);
        true
    }

    /// Counts a helper's report that it cannot reach the target.
    pub(super) fn nack(&mut self, nack: Nack) {
        if let Some(probe) = self.current.as_mut().filter(|probe| probe.seq_no == nack.seq_no) {
            probe.nacks += 1;
        }
    }

    /// Ends a probe that expired during a stall. The fault is local, so the target is not suspected.
    pub(super) fn abandon(&mut self, now: Instant, seq_no: u32, shared: &mut Shared) {
        if self.current.take_if(|probe| probe.seq_no == seq_no).is_some() {
            shared.awareness.worsen(1);
            self.begin_overdue(now, shared);
        }
    }

    /// Handles [`Timer::ProbeEnd`]. Returns a suspicion if the target did not respond on any path.
    ///
    /// The caller must apply it before calling [`begin_overdue`](Self::begin_overdue), so that the next ping carries
    /// it.
    pub(super) fn end_due(&mut self, now: Instant, seq_no: u32, shared: &mut Shared) -> Option<Suspect> {
        let probe = self.current.take_if(|probe| probe.seq_no == seq_no)?;
        if probe.stream_acked {
            shared.effects.stats.probes_saved_by_stream += 1;
            self.detours.record(now, &probe.target, ProbeWay::Stream);
            shared.answered_by(&probe.target, ProbeWay::Stream);
            self.responder = Some(probe.target);
            shared.awareness.improve();
            return None;
        }
        shared.effects.stats.probes_failed += 1;
        // Each missing nack suggests a local problem and adds one to the health score. If no nacks were expected, the
        // failed probe adds one.
        let blame = if probe.nacks_expected > 0 { probe.nacks_expected.saturating_sub(probe.nacks) } else { 1 };
        shared.awareness.worsen(blame);
        Some(Suspect { incarnation: probe.incarnation, node: probe.target, from: shared.local.name.clone() })
    }
}

impl Probe {
    /// Asks random members to ping the target, using this probe's sequence number.
    fn send_indirect_pings(&mut self, target: &Member, shared: &mut Shared) {
        for helper in shared.helpers(target) {
            let Some(to) = helper.socket_addr() else { continue };
            self.helpers.push(to);
            let nack = helper.sends_nacks();
            self.nacks_expected += u32::from(nack);
            let request = Message::IndirectPing(IndirectPing {
                seq_no: self.seq_no,
                target: target.addr,
                port: target.port,
                node: target.name.clone(),
                nack,
                source: shared.source(),
            });
            shared.send_with_piggyback(&helper, &request);
        }
    }

    /// Pings over a stream, for the rest of the probe's time (memberlist v0.6.0, net.go, `sendPingAndWaitForAck`).
    fn send_stream_ping(&mut self, now: Instant, target: &Member, shared: &mut Shared) {
        let timeout = self.deadline.saturating_duration_since(now);
        if !shared.config.disable_tcp_pings && !timeout.is_zero() {
            self.stream = shared.stream_ping(target, self.seq_no, timeout);
        }
    }
}

/// Pings a member. A ping to a suspect includes the suspicion, so that it can refute immediately (Lifeguard, "Buddy
/// System").
fn send_ping(to: Destination, target: &Member, seq_no: u32, shared: &mut Shared) {
    let ping = Message::Ping(Ping { seq_no, node: target.name.clone(), source: shared.source() });
    if target.state == MemberState::Suspect {
        let node = target.name.clone();
        let from = shared.local.name.clone();
        let suspect = Message::Suspect(Suspect { incarnation: target.incarnation, node, from });
        shared.send_parts(to, &[encode_message(&ping), encode_message(&suspect)], target.supports_checksums());
    } else {
        shared.send_with_piggyback(target, &ping);
    }
}

/// Compares two addresses, allowing for the IPv4-mapped form that a dual-stack socket reports.
fn is_same_address(one: SocketAddr, other: SocketAddr) -> bool {
    one.port() == other.port() && one.ip().to_canonical() == other.ip().to_canonical()
}
