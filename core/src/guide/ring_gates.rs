//! The gates of a guided move that a node judges by a ring, as its lookups see it.

use std::time::{Duration, Instant};

use super::gates::{HEALTH, ISLANDS, LOOKUPS, STEADY, WATCH, WINDOW};
use super::words::few;
use crate::clock::Now;
use crate::migration::{Objection, millis};
use crate::ring::Snapshot;
use crate::swim::Member;

/// What a node sees at one moment.
#[derive(Clone, Copy, Debug)]
pub struct RingSight<'a> {
    /// What the node is called.
    pub own: &'a str,
    /// The ring.
    pub ring: &'a Snapshot,
    /// The members, in the order of their names.
    pub members: &'a [std::sync::Arc<Member>],
    /// Lookups so far that the two stores answered differently.
    pub mismatches: u64,
    /// How long it takes until all nodes follow a decision, and the other store has what they wrote meanwhile.
    pub window: Duration,
    /// Whether the node is one of those who flip first.
    pub goes_first: bool,
}

/// Judges one ring, and remembers how it was.
#[derive(Clone, Debug)]
pub struct RingGates {
    name: String,
    /// A heartbeat of this age was missed twice. Dates are whole seconds, hence one more.
    overdue: Duration,
    steady_for: Duration,
    /// The ring's digest, and since when it is that.
    digest: Option<(u128, Instant)>,
    /// How many lookups differed, and when the last one did.
    mismatches: (u64, Option<Instant>),
    /// The heartbeats before this node went first.
    before: Option<Beats>,
}

/// The heartbeats of a ring, in short.
#[derive(Clone, Copy, Debug)]
struct Beats {
    unhealthy: usize,
    /// Age of the newest one that is not the node's own.
    newest: Option<Duration>,
}

impl RingGates {
    /// For a ring whose instances write a heartbeat each `period`, and that must not have changed for `steady_for`.
    #[must_use]
    pub fn new(name: &str, period: Duration, steady_for: Duration) -> Self {
        let overdue = period.saturating_mul(2).saturating_add(Duration::from_secs(1));
        Self { name: name.to_owned(), overdue, steady_for, digest: None, mismatches: (0, None), before: None }
    }

    /// The gates that are closed now, whichever step they are for. Visits each instance and member.
    pub fn look(&mut self, sight: &RingSight<'_>, now: Now) -> Vec<(&'static str, Objection)> {
        let beats = Beats::of(sight, now);
        let before = self.before.filter(|_| sight.goes_first).unwrap_or(beats);
        self.before = Some(before);
        let gates = [
            (ISLANDS, self.islands(sight, now)),
            (STEADY, self.steady(sight.ring, now.mono)),
            (LOOKUPS, self.lookups(sight.mismatches, now.mono)),
            (WINDOW, self.window(sight)),
            (HEALTH, self.health(sight.ring, before, beats)),
            (WATCH, self.watch(before, beats)),
        ];
        gates.into_iter().filter_map(|(gate, objection)| Some((gate, objection?))).collect()
    }

    /// Consul hides a split of gossip: all sides write their heartbeats there. Whoever does so and is no member here
    /// is on another side, however few they are, and would not be asked.
    fn islands(&self, sight: &RingSight<'_>, now: Now) -> Option<Objection> {
        let RingSight { ring, members, .. } = sight;
        let is_member = |id: &str| {
            members.binary_search_by(|member| member.name.as_str().cmp(id)).is_ok_and(|at| members[at].is_live())
        };
        let beating = ring.heartbeats().filter(|(_, beat)| beat.fresh && age(beat.timestamp, now) <= self.overdue);
        let apart: Vec<String> =
            beating.filter(|(one, _)| !is_member(&one.id)).map(|(one, _)| one.id.to_string()).collect();
        // Grafana's members are not called as their instances are: each may stand for one.
        let foreign = members.iter().filter(|member| member.is_live() && !member.reads_own_types());
        let unmatched = foreign.filter(|member| ring.instance(member.name.as_str()).is_none()).count();
        let instances = apart.len().saturating_sub(unmatched);
        (instances > 0).then(|| Objection::Islands { ring: self.name.clone(), instances, such_as: few(&apart) })
    }

    /// A rollout or a change of size is under way. The node's own start is a sign of one.
    fn steady(&mut self, ring: &Snapshot, now: Instant) -> Option<Objection> {
        let digest = ring.digest();
        let since = self.digest.filter(|(known, _)| *known == digest).map_or(now, |(_, since)| since);
        self.digest = Some((digest, since));
        (now.saturating_duration_since(since) < self.steady_for)
            .then(|| Objection::RingChanges { ring: self.name.clone(), limit_ms: millis(self.steady_for) })
    }

    fn lookups(&mut self, mismatches: u64, now: Instant) -> Option<Objection> {
        if mismatches != self.mismatches.0 {
            self.mismatches = (mismatches, Some(now));
        }
        (now.saturating_duration_since(self.mismatches.1?) <= self.overdue)
            .then(|| Objection::LookupsDiffer { ring: self.name.clone(), mismatches })
    }

    fn window(&self, sight: &RingSight<'_>) -> Option<Objection> {
        let timeout = sight.ring.options().heartbeat_timeout;
        let (window_ms, timeout_ms) = (millis(sight.window), millis(timeout));
        (sight.window > timeout / 4).then(|| Objection::LongWindow { ring: self.name.clone(), window_ms, timeout_ms })
    }

    /// One instance, or one in a hundred, may die of something else than the flip.
    fn health(&self, ring: &Snapshot, before: Beats, now: Beats) -> Option<Objection> {
        let (before, unhealthy) = (before.unhealthy, now.unhealthy);
        (unhealthy > before + (ring.instances().len() / 100).max(1)).then(|| Objection::MoreUnhealthy {
            ring: self.name.clone(),
            unhealthy,
            before,
        })
    }

    /// Heartbeats of others came from the old store, and none comes from the new one.
    fn watch(&self, before: Beats, now: Beats) -> Option<Objection> {
        let (before, age) = (before.newest?, now.newest?);
        (before <= self.overdue && age > self.overdue)
            .then(|| Objection::StaleRing { ring: self.name.clone(), age_ms: millis(age) })
    }
}

impl Beats {
    fn of(sight: &RingSight<'_>, now: Now) -> Self {
        let others = sight.ring.heartbeats().filter(|(one, beat)| *one.id != *sight.own && !beat.dated_ahead);
        Self {
            unhealthy: sight.ring.heartbeats().filter(|(_, beat)| !beat.fresh).count(),
            newest: others.map(|(_, beat)| age(beat.timestamp, now)).min(),
        }
    }
}

fn age(date: i64, now: Now) -> Duration {
    Duration::from_secs(u64::try_from(now.unix_secs().saturating_sub(date)).unwrap_or_default())
}
