//! Checks that a leave has reached the fleet that stays.
//!
//! A sent packet proves nothing, so a node that has [left](super::leave) needs two kinds of response:
//!
//! * One member that stays completes a push/pull. That member then has the leave message and this node's rings.
//! * At least half of the members that stay answer a ping. Otherwise that one member may be cut off too.
//!
//! Both are part of memberlist's protocol, so every member responds. Each ping carries the leave message, so that nodes
//! that stop together do not wait for each other. If packets are being lost, [notices](super::leave_notices) repeat it.
//!
//! A dead member may be running on the other side of a partition. It therefore counts as staying for a heartbeat
//! timeout, and for as long as its instance is in a ring. It does not count once its instance has been removed, or
//! once another member has taken its address. A dead observer never counts, because it has no instance and no values.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::seq::{IndexedRandom, IteratorRandom};

use super::leave_notices::Notices;
use crate::swim::api::Output;
use crate::swim::members::destination::Destination;
use crate::swim::members::member::Member;
use crate::swim::shared::Shared;
use crate::swim::timers::Timer;
use crate::wire::encode_message;
use crate::wire::message::{MemberState, Message, NodeName, Ping};
use crate::wording::list_names;

/// Minimum interval between rounds of pings.
const MIN_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum pings over streams in one round.
const MAX_STREAM_PINGS: usize = 32;

/// Maximum concurrent push/pulls.
const MAX_DELIVERIES: usize = 3;

/// Maximum members or instances named in an error.
const MAX_NAMED: usize = 3;

/// The facts that a check of the leave needs from outside the member table. An instance belongs to the member whose
/// name is its id.
#[derive(Clone, Debug)]
pub struct LeaveTerms {
    /// When the check fails.
    pub deadline: Instant,
    /// How long after its death any member still counts.
    pub heartbeat_timeout: Duration,
    /// The other instances in the rings, unless they are LEAVING.
    pub registered: BTreeSet<NodeName>,
    /// The instances that have left the rings or were forgotten.
    pub removed: BTreeSet<NodeName>,
}

/// Why the fleet that stays may not have a leave.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnconfirmedLeave {
    /// This node may be on the smaller side of a partition.
    #[error("only {reached} of {} members responded; {} did not", reached + silent.len(), names(silent))]
    TooFewReached {
        /// The number of members that answered a ping.
        reached: usize,
        /// The other members that count.
        silent: Vec<NodeName>,
    },
    /// No push/pull with a member that stays has succeeded.
    #[error("members answer pings, but none completed a push/pull")]
    NotDelivered,
    /// No known member stays, but the rings have these instances.
    #[error("no member is left to receive it, but the rings still contain {}", names(.0))]
    InstancesRemain(Vec<NodeName>),
}

fn names(all: &[NodeName]) -> String {
    list_names(all.iter().map(NodeName::as_str), all.len(), MAX_NAMED)
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct LeaveCheck {
    /// The check in progress, if any.
    check: Option<Box<Check>>,
    /// The members that were suspect or dead when another member left from their address.
    replaced: BTreeSet<NodeName>,
    /// When this node last received a ping over a stream, or fell back to one in its check.
    stream_ping_at: Option<Instant>,
}

#[derive(Debug)]
struct Check {
    terms: LeaveTerms,
    begun: Instant,
    /// The sequence number of the pings to each member.
    pings: BTreeMap<NodeName, u32>,
    /// The members that have answered a ping.
    reached: BTreeSet<NodeName>,
    /// The push/pulls in progress.
    deliveries: BTreeMap<SocketAddr, NodeName>,
    /// The member with which this round has started a push/pull.
    recipient: Option<NodeName>,
    /// The members that have completed a push/pull.
    informed: BTreeSet<NodeName>,
    /// The members that have answered a ping in a packet, and therefore have the leave message.
    reached_by_packet: BTreeSet<NodeName>,
    /// Set once the result is known.
    conclusion: Option<Conclusion>,
}

#[derive(Debug)]
struct Conclusion {
    result: Result<(), UnconfirmedLeave>,
    /// The result is reported after these.
    notices: Notices,
}

impl LeaveCheck {
    /// Records the predecessors of a member that has left. The table does not show which one had the address last.
    pub(crate) fn member_left(&mut self, leaver: &Member, shared: &Shared) {
        let is_replaced = |member: &&Arc<Member>| {
            matches!(member.state, MemberState::Suspect | MemberState::Dead)
                && (member.has_address(leaver.addr, leaver.port) || self.replaced.contains(&member.name))
        };
        self.replaced = shared.members.with_former().filter(is_replaced).map(|member| member.name.clone()).collect();
    }

    /// Counts a member again that has announced itself.
    pub(crate) fn member_recovered(&mut self, name: &NodeName) {
        self.replaced.remove(name);
    }

    /// Starts the check. The first pings go only to live members, which is enough in a healthy cluster.
    pub(crate) fn begin(&mut self, now: Instant, terms: LeaveTerms, shared: &mut Shared) {
        let mut check = Check {
            terms,
            begun: now,
            pings: BTreeMap::new(),
            reached: BTreeSet::new(),
            deliveries: BTreeMap::new(),
            recipient: None,
            informed: BTreeSet::new(),
            reached_by_packet: BTreeSet::new(),
            conclusion: None,
        };
        for member in check.staying(&self.replaced, shared).iter().filter(|member| member.is_live()) {
            check.send_ping(member, shared);
        }
        notify_other_leavers(now, shared);
        check.schedule_round(now, shared);
        self.check = Some(Box::new(check));
    }

    /// Handles [`Timer::LeaveCheck`] by pinging the silent members, also over streams in case packets are blocked.
    pub(crate) fn due(&mut self, now: Instant, shared: &mut Shared) {
        let is_open = |check: &&mut Box<Check>| now < check.terms.deadline && check.conclusion.is_none();
        let Some(check) = self.check.as_mut().filter(is_open) else { return };
        let mut silent = check.staying(&self.replaced, shared);
        silent.retain(|member| !check.reached.contains(&member.name));
        for member in &silent {
            check.send_ping(member, shared);
        }
        let streams = if shared.config.disable_tcp_pings { 0 } else { MAX_STREAM_PINGS };
        let timeout = 2 * interval(shared);
        for member in silent.sample(&mut shared.effects.rng, streams) {
            let seq_no = check.seq_no(member, shared);
            shared.stream_ping(member, seq_no, timeout);
            self.stream_ping_at = Some(now);
        }
        check.recipient = None;
        check.schedule_round(now, shared);
    }

    /// Handles a ping over a stream, which shows that the sender's packets got no response.
    pub(crate) const fn pinged_over_stream(&mut self, now: Instant) {
        self.stream_ping_at = Some(now);
    }

    /// Handles an ack from a packet.
    pub(crate) fn ack(&mut self, seq_no: u32) {
        let Some(check) = &mut self.check else { return };
        check.reached.extend(check.target_of(seq_no));
        check.reached_by_packet.extend(check.target_of(seq_no));
    }

    /// Handles an ack from a stream.
    pub(crate) fn stream_ack(&mut self, seq_no: u32) {
        let Some(check) = &mut self.check else { return };
        check.reached.extend(check.target_of(seq_no));
    }

    /// Handles the end of a push/pull that [`advance`](Self::advance) requested.
    pub(crate) fn delivery_ended(&mut self, to: SocketAddr, has_succeeded: bool) {
        let Some(check) = &mut self.check else { return };
        check.informed.extend(check.deliveries.remove(&to).filter(|_| has_succeeded));
    }

    /// Handles the end of a notice that [`finish`](Self::finish) requested.
    pub(crate) fn notice_ended(&mut self, to: SocketAddr) {
        if let Some(conclusion) = self.check.as_mut().and_then(|check| check.conclusion.as_mut()) {
            conclusion.notices.ended(to);
        }
    }

    /// Concludes the check if its result is known. Otherwise returns the member for a push/pull, if one is due.
    pub(crate) fn advance(&mut self, now: Instant, shared: &mut Shared) -> Option<Destination> {
        let check = self.check.as_mut().filter(|check| check.conclusion.is_none())?;
        let staying = check.staying(&self.replaced, shared);
        let result = if staying.is_empty() { check.result_as_last(shared) } else { check.result(&staying) };
        if result.is_err() && !staying.is_empty() && now < check.terms.deadline {
            return check.next_delivery(&staying, shared);
        }

        let last_loss = self.stream_ping_at.max(shared.ack_missed_at);
        let loses_packets = last_loss.is_some_and(|at| now.saturating_duration_since(at) < shared.config.leave_timeout);
        let mut ends = now;
        if loses_packets && !shared.config.disable_tcp_pings {
            ends = check.terms.deadline.min(now + 2 * interval(shared));
            shared.effects.timers.schedule(ends, Timer::LeaveCheck);
        }
        check.conclusion = Some(Conclusion { result, notices: Notices::until(ends) });
        None
    }

    /// Returns the members for the next notices of a concluded check. Reports the result after the last one.
    pub(crate) fn finish(&mut self, now: Instant, shared: &mut Shared) -> Vec<Destination> {
        let Some(Check { reached, reached_by_packet, informed, conclusion: Some(conclusion), .. }) =
            self.check.as_deref_mut()
        else {
            return Vec::new();
        };
        let live = shared.members.iter().filter(|member| member.is_live() && reached.contains(&member.name));
        let may_lack_leave =
            |member: &&Arc<Member>| !reached_by_packet.contains(&member.name) && !informed.contains(&member.name);
        let members = other_leavers(now, shared).chain(live).filter(may_lack_leave);
        if let Some(recipients) = conclusion.notices.next(now, members) {
            return recipients;
        }
        let result = conclusion.result.clone();
        self.check = None;
        notify_other_leavers(now, shared);
        shared.effects.push(Output::LeaveChecked(result));
        Vec::new()
    }
}

impl Check {
    /// Returns the members that may still be running after this node has stopped.
    fn staying(&self, replaced: &BTreeSet<NodeName>, shared: &Shared) -> Vec<Arc<Member>> {
        let running = shared.members.iter().filter(|member| member.is_live() || shared.is_self(&member.name));
        let addresses_in_use: BTreeSet<_> = running.map(|member| member.socket_addr()).collect();
        let may_stay = |member: &&Arc<Member>| match member.state {
            MemberState::Suspect | MemberState::Dead if replaced.contains(&member.name) => false,
            MemberState::Alive | MemberState::Suspect => true,
            MemberState::Left => false,
            MemberState::Dead if member.is_observer() => false,
            MemberState::Dead if addresses_in_use.contains(&member.socket_addr()) => false,
            MemberState::Dead if self.terms.registered.contains(&member.name) => true,
            MemberState::Dead => self.is_recent(member) && !self.terms.removed.contains(&member.name),
        };
        shared.members.with_former().filter(may_stay).cloned().collect()
    }

    /// Returns whether a member that is gone was alive a heartbeat timeout before the check began.
    fn is_recent(&self, member: &Member) -> bool {
        self.begun.saturating_duration_since(member.since) < self.terms.heartbeat_timeout
    }

    fn result(&self, staying: &[Arc<Member>]) -> Result<(), UnconfirmedLeave> {
        let names = staying.iter().map(|member| &member.name);
        let silent: Vec<_> = names.filter(|name| !self.reached.contains(*name)).cloned().collect();
        let reached = staying.len() - silent.len();
        if reached < silent.len() {
            return Err(UnconfirmedLeave::TooFewReached { reached, silent });
        }
        let is_delivered = staying.iter().any(|member| self.informed.contains(&member.name));
        if is_delivered { Ok(()) } else { Err(UnconfirmedLeave::NotDelivered) }
    }

    /// Returns the result if no known member stays. An instance without a member may then run behind a partition that
    /// began long ago. It may also belong to a member of another name that has just left.
    fn result_as_last(&self, shared: &Shared) -> Result<(), UnconfirmedLeave> {
        let LeaveTerms { registered, removed, .. } = &self.terms;
        let without_member = registered.iter().filter(|id| shared.members.last_state(id).is_none());
        let without_member: Vec<_> = without_member.cloned().collect();
        let leavers = shared.members.with_former().filter(|one| one.state == MemberState::Left && self.is_recent(one));
        let leavers = leavers.filter(|one| !one.is_observer());
        let has_no_instance =
            |name: &&NodeName| !shared.is_self(name) && !registered.contains(*name) && !removed.contains(*name);
        if without_member.len() > leavers.map(|member| &member.name).filter(has_no_instance).count() {
            return Err(UnconfirmedLeave::InstancesRemain(without_member));
        }
        Ok(())
    }

    /// Picks a member for a push/pull. A round starts only one, unless its recipient leaves too. Every round needs one,
    /// because the response may show that silent members have left.
    fn next_delivery(&mut self, staying: &[Arc<Member>], shared: &mut Shared) -> Option<Destination> {
        let has_recipient = staying.iter().any(|member| self.recipient.as_ref() == Some(&member.name));
        if has_recipient || self.deliveries.len() >= MAX_DELIVERIES {
            return None;
        }
        let is_idle = |member: &Member| member.socket_addr().is_some_and(|to| !self.deliveries.contains_key(&to));
        let candidates = staying.iter().filter(|member| self.reached.contains(&member.name) && is_idle(member));
        let member = candidates.choose(&mut shared.effects.rng)?;
        let to = member.destination()?;
        self.recipient = Some(member.name.clone());
        self.deliveries.insert(to.addr, member.name.clone());
        Some(to)
    }

    /// Returns the member whose pings have this sequence number.
    fn target_of(&self, seq_no: u32) -> Option<NodeName> {
        self.pings.iter().find(|(_, sent)| **sent == seq_no).map(|(name, _)| name.clone())
    }

    fn seq_no(&mut self, member: &Member, shared: &mut Shared) -> u32 {
        *self.pings.entry(member.name.clone()).or_insert_with(|| shared.effects.next_seq_no())
    }

    /// Sends a ping and the leave message in one packet.
    fn send_ping(&mut self, member: &Member, shared: &mut Shared) {
        let Some((to, leave_message)) = member.destination().zip(shared.leave_message()) else { return };
        let ping = Ping { seq_no: self.seq_no(member, shared), node: member.name.clone(), source: shared.source() };
        let parts = [Message::Ping(ping), Message::Dead(leave_message)].map(|message| encode_message(&message));
        shared.send_parts(to, &parts, member.supports_checksums());
    }

    fn schedule_round(&self, now: Instant, shared: &mut Shared) {
        let at = self.terms.deadline.min(now + interval(shared));
        shared.effects.timers.schedule(at, Timer::LeaveCheck);
    }
}

fn interval(shared: &Shared) -> Duration {
    shared.config.probe_timeout.max(MIN_INTERVAL)
}

/// Returns the members that may still be checking their own leave. They get no gossip.
fn other_leavers(now: Instant, shared: &Shared) -> impl Iterator<Item = &Arc<Member>> {
    shared.members.iter().filter(move |member| {
        member.state == MemberState::Left
            && !shared.is_self(&member.name)
            && now.saturating_duration_since(member.since) < shared.config.leave_timeout
    })
}

/// Sends the leave message to the other leavers, in packets.
fn notify_other_leavers(now: Instant, shared: &mut Shared) {
    let Some(leave_message) = shared.leave_message().map(Message::Dead) else { return };
    let leavers: Vec<_> = other_leavers(now, shared).filter_map(|one| one.destination()).collect();
    for to in leavers {
        shared.send(to, &leave_message);
    }
}
