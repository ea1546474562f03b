//! Gates of a guided migration that each node evaluates from its own view of a ring.

use std::time::{Duration, Instant};

use super::{GATES, Rule, Source};
use crate::clock::Now;
use crate::migration::model::objection::Objection;
use crate::migration::model::peers::{Match, Peer, match_instances};
use crate::migration::model::status::{millis, summarize_names};
use crate::ring::Snapshot;
use crate::swim::Member;

/// A node's observation of one ring at one moment: the input to [`RingGates::evaluate`].
#[derive(Clone, Copy, Debug)]
pub struct RingObservation<'a> {
    /// The local node's name.
    pub own: &'a str,
    /// The current ring snapshot.
    pub ring: &'a Snapshot,
    /// The gossip members, sorted by name.
    pub members: &'a [std::sync::Arc<Member>],
    /// The number of lookups so far for which the two stores gave different results.
    pub mismatches: u64,
    /// The time needed for all nodes to apply a decision, and for the writes that they made meanwhile to be mirrored.
    pub window: Duration,
    /// Whether the local node is a canary.
    pub is_canary: bool,
}

/// Evaluates the gates for one ring and keeps the history that they need.
#[derive(Clone, Debug)]
pub struct RingGates {
    name: String,
    /// The age at which two heartbeats have been missed, plus one second because timestamps are whole seconds.
    overdue: Duration,
    steady_for: Duration,
    /// The ring's digest and when it last changed.
    digest: Option<(u128, Instant)>,
    /// The number of mismatched lookups and when it last changed.
    mismatches: (u64, Option<Instant>),
    /// The heartbeat summary from before this node flipped as a canary.
    before: Option<HeartbeatSummary>,
    latest: Option<HeartbeatSummary>,
}

/// A summary of a ring's heartbeats.
#[derive(Clone, Copy, Debug)]
struct HeartbeatSummary {
    unhealthy: usize,
    /// The age of the newest heartbeat from another instance.
    newest: Option<Duration>,
}

impl RingGates {
    /// Creates the gates for a ring with heartbeat interval `period`. The `steady` gate opens once the ring has been
    /// unchanged for `steady_for`.
    #[must_use]
    pub fn new(name: &str, period: Duration, steady_for: Duration) -> Self {
        let overdue = period.saturating_mul(2).saturating_add(Duration::from_secs(1));
        Self {
            name: name.to_owned(),
            overdue,
            steady_for,
            digest: None,
            mismatches: (0, None),
            before: None,
            latest: None,
        }
    }

    /// Returns all closed ring gates, regardless of the transition that they block. Visits every instance and member.
    pub fn evaluate(&mut self, observation: &RingObservation<'_>, now: Now) -> Vec<(&'static str, Objection)> {
        self.latest = Some(HeartbeatSummary::of(observation, now));
        self.before = self.before.filter(|_| observation.is_canary).or(self.latest);
        let closed = |rule: &Rule| match rule.source {
            Source::Ring(check) => Some((rule.name, check(self, observation, now)?)),
            _ => None,
        };
        GATES.iter().filter_map(closed).collect()
    }

    /// Evaluates the `islands` gate, which detects a gossip partition. The ring in Consul does not show one, because
    /// all sides still write heartbeats there. An instance with fresh heartbeats that is missing from this node's
    /// member list must be on another side. Even one such instance would miss the leader's decisions.
    pub(super) fn islands(&mut self, observation: &RingObservation<'_>, now: Now) -> Option<Objection> {
        // Lookups skip an instance from the failure of its member until its next heartbeat. It still counts here.
        let plausible = observation.ring.heartbeats().filter(|(_, beat)| beat.fresh || !beat.dated_ahead);
        let beating = plausible.filter(|(_, beat)| age(beat.timestamp, now) <= self.overdue);
        let instances: Vec<(&str, &str)> = beating.map(|(one, _)| (&*one.id, &*one.addr)).collect();
        let peers = Peer::live(observation.members);
        // The `members` gate reports ambiguous matches.
        let missing = instances.iter().zip(match_instances(&instances, &peers)).filter(|(_, to)| *to == Match::Missing);
        let (instances, such_as) = summarize_names(missing.map(|((id, _), _)| *id))?;
        Some(Objection::Islands { ring: self.name.clone(), instances, such_as })
    }

    /// Returns the time until the `steady` gate opens if the ring does not change again.
    #[must_use]
    pub fn steady_in(&self, now: Instant) -> Duration {
        self.steady_for.saturating_sub(self.digest.map_or(Duration::ZERO, |(_, at)| now.saturating_duration_since(at)))
    }

    /// Evaluates the `steady` gate, which is closed until the ring has been unchanged for `steady_for`. This detects a
    /// rollout or resize. The node's own start counts as a change, because it may be part of one.
    pub(super) fn steady(&mut self, observation: &RingObservation<'_>, now: Now) -> Option<Objection> {
        let digest = observation.ring.digest();
        let now = now.mono;
        let since = self.digest.filter(|(known, _)| *known == digest).map_or(now, |(_, since)| since);
        self.digest = Some((digest, since));
        (now.saturating_duration_since(since) < self.steady_for)
            .then(|| Objection::RingChanges { ring: self.name.clone(), limit_ms: millis(self.steady_for) })
    }

    pub(super) fn lookups(&mut self, observation: &RingObservation<'_>, now: Now) -> Option<Objection> {
        let mismatches = observation.mismatches;
        let now = now.mono;
        if mismatches != self.mismatches.0 {
            self.mismatches = (mismatches, Some(now));
        }
        (now.saturating_duration_since(self.mismatches.1?) <= self.overdue)
            .then(|| Objection::LookupsDiffer { ring: self.name.clone(), mismatches })
    }

    pub(super) fn window(&mut self, observation: &RingObservation<'_>, _: Now) -> Option<Objection> {
        let timeout = observation.ring.options().heartbeat_timeout;
        let window_ms = millis(observation.window);
        let timeout_ms = millis(timeout);
        (observation.window > timeout / 4).then(|| Objection::LongWindow {
            ring: self.name.clone(),
            window_ms,
            timeout_ms,
        })
    }

    /// Evaluates the `health` gate. It tolerates one more unhealthy instance than before the flip, or 1 % of the ring
    /// if that is larger, because instances fail for other reasons too.
    pub(super) fn health(&mut self, observation: &RingObservation<'_>, _: Now) -> Option<Objection> {
        let before = self.before?.unhealthy;
        let unhealthy = self.latest?.unhealthy;
        (unhealthy > before + (observation.ring.instances().len() / 100).max(1)).then(|| Objection::MoreUnhealthy {
            ring: self.name.clone(),
            unhealthy,
            before,
        })
    }

    /// Evaluates the `watch` gate, which is closed if other instances' heartbeats arrived from the old store but do not
    /// arrive from the new one.
    pub(super) fn watch(&mut self, _: &RingObservation<'_>, _: Now) -> Option<Objection> {
        let before = self.before?.newest?;
        let age = self.latest?.newest?;
        (before <= self.overdue && age > self.overdue)
            .then(|| Objection::StaleRing { ring: self.name.clone(), age_ms: millis(age) })
    }
}

impl HeartbeatSummary {
    fn of(observation: &RingObservation<'_>, now: Now) -> Self {
        let others =
            observation.ring.heartbeats().filter(|(one, beat)| *one.id != *observation.own && !beat.dated_ahead);
        Self {
            unhealthy: observation.ring.heartbeats().filter(|(_, beat)| !beat.fresh).count(),
            newest: others.map(|(_, beat)| age(beat.timestamp, now)).min(),
        }
    }
}

fn age(date: i64, now: Now) -> Duration {
    Duration::from_secs(u64::try_from(now.unix_secs().saturating_sub(date)).unwrap_or_default())
}
