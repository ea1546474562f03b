//! The instances that gossip has declared dead.
//!
//! A death lasts until gossip has the member alive again, even if gossip forgets the member meanwhile. A later heartbeat
//! contradicts only that one death. A node that only sends is alive for moments, which do not end its death.
//!
//! An instance that returns at another address is a successor. Gossip describes the previous process until it accepts
//! the new one, so that process's death does not apply to the instance.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::clock::Now;
use crate::ring::desc::{Desc, Instance, InstanceState};
use crate::ring::health::membership::{MemberStatus, MemberVerdict, Membership};

/// How long after an instance changed its address a death in gossip may still be that of the previous process.
const PREDECESSOR_TIMEOUT: Duration = Duration::from_secs(60);

/// How much later than a heartbeat's timestamp the announcement of the same process can arrive.
const ANNOUNCEMENT_DELAY: Duration = Duration::from_secs(2);

/// How long after the death of a member its last heartbeat can still arrive. A crash can be noticed sooner than that.
const HEARTBEAT_DELAY: Duration = Duration::from_secs(2);

/// How long an instance must send heartbeats without a live member to count as only sending. After a restart, a
/// heartbeat can arrive just before the member's announcement.
const MIN_SENDING: Duration = Duration::from_secs(5);

/// How long such an instance must then be a live member to count as reachable. A node that receives nothing still
/// announces itself, and is alive until the probes have failed again.
const PROBATION: Duration = Duration::from_secs(20);

/// The instances whose members have failed, each with the Unix time after which a heartbeat shows that it still runs.
pub(in crate::ring::health) type Failures = BTreeMap<Arc<str>, i64>;

/// The death or the leave of an instance's member.
#[derive(Clone, Copy, Debug)]
struct Death {
    /// The member as it was when it died. A member that has entered its state at another time has died again.
    member: MemberStatus,
    /// A Unix time. A later heartbeat shows that the instance still runs.
    timestamp: i64,
    /// When such a heartbeat was first seen.
    sending_since: Option<Instant>,
    /// When the member was last seen dead or missing.
    last_absent: Instant,
    is_predecessor: bool,
    /// Whether the member has left or crashed, and cannot merely be out of reach.
    is_certain: bool,
}

impl Death {
    /// Records that the member is still dead or missing.
    fn confirmed(self, entry: &Instance, now: Instant) -> Self {
        let is_new = self.sending_since.is_none() && now.saturating_duration_since(self.member.since) < HEARTBEAT_DELAY;
        let timestamp = if is_new { self.timestamp.max(entry.timestamp) } else { self.timestamp };
        let is_sending = timestamp < entry.timestamp && !self.is_predecessor;
        Self { timestamp, sending_since: self.sending_since.or(is_sending.then_some(now)), last_absent: now, ..self }
    }

    fn is_on_probation(&self, now: Instant) -> bool {
        self.sending_since.is_some_and(|since| self.last_absent.saturating_duration_since(since) >= MIN_SENDING)
            && now.saturating_duration_since(self.last_absent) < PROBATION
    }
}

/// The deaths of one ring's instances.
#[derive(Clone, Debug)]
pub(super) struct Deaths {
    /// The heartbeat timeout, if lookups skip dead instances.
    skip_within: Option<Duration>,
    by_id: BTreeMap<Arc<str>, Death>,
    /// When each instance changed its address, as long as its member may be the previous process.
    moves: BTreeMap<Arc<str>, Instant>,
    /// The instances that lookups skip, each with the latest timestamp that does not contradict its death.
    skipped: BTreeMap<Arc<str>, i64>,
}

impl Deaths {
    pub(super) const fn new(skip_within: Option<Duration>) -> Self {
        Self { skip_within, by_id: BTreeMap::new(), moves: BTreeMap::new(), skipped: BTreeMap::new() }
    }

    /// Records that an instance, whose entry was `old`, has a new address.
    pub(super) fn record_move(&mut self, id: &Arc<str>, old: &Instance, now: Now, members: &impl Membership) {
        self.skipped.remove(id);
        if let Some(death) = self.by_id.get_mut(id) {
            death.is_predecessor = true;
            return;
        }
        let has_stopped = old.state.is_left() || old.state == InstanceState::Leaving;
        let silence = Duration::from_secs(u64::try_from(now.unix_secs().saturating_sub(old.timestamp)).unwrap_or(0));
        let is_successor = |member: MemberStatus| {
            let has_returned = now.mono.saturating_duration_since(member.since) + ANNOUNCEMENT_DELAY < silence;
            member.verdict == MemberVerdict::Alive && (has_stopped || has_returned)
        };
        if members.member(id).is_some_and(|member| !is_successor(member)) {
            self.moves.insert(id.clone(), now.mono);
        }
    }

    /// Checks all instances against the members. Returns whether lookups must skip other instances than before.
    pub(super) fn check(&mut self, desc: &Desc, now: Now, members: &impl Membership) -> bool {
        let death = |(id, entry): (&Arc<str>, &Instance)| Some((id.clone(), self.death(id, entry, now, members)?));
        self.by_id = desc.live().filter_map(death).collect();
        self.moves.retain(|id, moved| {
            let is_unchanged = |member: MemberStatus| match member.verdict {
                MemberVerdict::Alive => member.since <= *moved,
                verdict => verdict == MemberVerdict::Suspected,
            };
            now.mono.saturating_duration_since(*moved) < PREDECESSOR_TIMEOUT
                && members.member(id).is_some_and(is_unchanged)
        });
        let skipped =
            self.skip_within.map(|timeout| self.to_skip(desc, timeout, now.mono, members)).unwrap_or_default();
        std::mem::replace(&mut self.skipped, skipped) != self.skipped
    }

    /// Returns the instance's death as of now, if it has one.
    fn death(&self, id: &str, entry: &Instance, now: Now, members: &impl Membership) -> Option<Death> {
        let known = self.by_id.get(id).copied();
        let Some(member) = members.member(id) else {
            let stands = |death: &Death| {
                !death.is_predecessor
                    && (entry.timestamp <= death.timestamp || !members.may_have_returned(death.member.since))
            };
            return Some(known.filter(stands)?.confirmed(entry, now.mono));
        };
        let on_probation = known.filter(|death| death.is_on_probation(now.mono) && !death.is_predecessor);
        if member.verdict.is_live() {
            return on_probation;
        }
        let is_replaced = member.verdict == MemberVerdict::Replaced;
        let same = known.filter(|death| death.member.since == member.since);
        let continued = on_probation.map(|death| Death { member, ..death });
        let death = same.or(continued).unwrap_or_else(|| Death {
            member,
            timestamp: now.unix_secs().max(entry.timestamp),
            sending_since: None,
            last_absent: now.mono,
            is_predecessor: self.moves.contains_key(id),
            is_certain: false,
        });
        let is_certain = member.verdict == MemberVerdict::Left || members.has_crashed(id);
        let is_predecessor = death.is_predecessor || is_replaced;
        Some(Death { is_predecessor, is_certain, ..death }.confirmed(entry, now.mono))
    }

    /// Returns the instances that lookups skip.
    ///
    /// If more members have recently fallen silent than this node still hears, it is probably cut off. It then believes
    /// no further death, unless that is certain.
    fn to_skip(
        &self,
        desc: &Desc,
        timeout: Duration,
        now: Instant,
        members: &impl Membership,
    ) -> BTreeMap<Arc<str>, i64> {
        if self.by_id.is_empty() {
            return BTreeMap::new();
        }
        let stands = |(id, death): &(&Arc<str>, &Death)| {
            let is_silent = desc.instances.get(*id).is_some_and(|entry| entry.timestamp <= death.timestamp);
            death.last_absent == now && !death.is_predecessor && is_silent
        };
        let deaths = self.by_id.iter().filter(stands);
        let is_recent = |death: &Death| now.saturating_duration_since(death.member.since) <= timeout;
        let silent = deaths.clone().filter(|(_, death)| !death.is_certain && is_recent(death)).count();
        let is_cut_off = silent + members.count(MemberVerdict::Suspected) > members.count(MemberVerdict::Alive);
        let believed = deaths.filter(|(id, death)| !is_cut_off || death.is_certain || self.skips(id));
        believed.map(|(id, death)| (id.clone(), death.timestamp)).collect()
    }

    /// Returns whether lookups skip the instance.
    pub(super) fn skips(&self, id: &str) -> bool {
        self.skipped.contains_key(id)
    }

    /// Returns whether lookups skip the instance in spite of this heartbeat.
    pub(super) fn overrules(&self, id: &str, timestamp: i64) -> bool {
        self.skipped.get(id).is_some_and(|death| timestamp <= *death)
    }

    /// Returns the instances whose own members have failed. A leave is no failure.
    pub(super) fn failures(&self) -> Failures {
        let has_failed = |death: &Death| death.member.verdict == MemberVerdict::Failed && !death.is_predecessor;
        let failed = self.by_id.iter().filter(|(_, death)| has_failed(death));
        failed.map(|(id, death)| (id.clone(), death.timestamp)).collect()
    }
}
