//! Suspicion timeouts: how long a suspect has to refute.
//!
//! A single accuser may be wrong or slow itself, so the timeout starts long. Each confirmation from another member
//! shortens it, down to a minimum that leaves time for a refutation to spread.
//!
//! A member that has left confirms nothing, and does not count towards the cluster's size. A dead one still does,
//! because this node may be the one that is cut off.
//!
//! Sources: SWIM §4.2; Lifeguard, "LHA-Suspicion"; memberlist v0.6.0, suspicion.go, `newSuspicion`, `Confirm` and
//! `remainingSuspicionTime`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::swim::shared::Shared;
use crate::swim::timers::{Timer, TimerId, Timers};
use crate::wire::message::{Dead, MemberState, NodeName};

/// The active suspicions, by the suspect's name.
#[derive(Debug, Default)]
pub(crate) struct Suspicions {
    running: BTreeMap<NodeName, Suspicion>,
}

impl Suspicions {
    /// Starts or restarts a suspicion.
    pub(crate) fn start(&mut self, now: Instant, name: NodeName, from: NodeName, shared: &mut Shared) {
        let bounds = Bounds::of(shared);
        self.end(&name, shared);
        let suspicion = Suspicion::new(now, from, bounds, &mut shared.effects.timers, &name);
        self.running.insert(name, suspicion);
    }

    /// Records a confirmation. Returns `true` if it counts and should be rebroadcast.
    pub(crate) fn confirm(&mut self, name: &NodeName, from: &NodeName, shared: &mut Shared) -> bool {
        let suspicion = self.running.get_mut(name);
        suspicion.is_some_and(|suspicion| suspicion.confirm(from, &mut shared.effects.timers, name))
    }

    /// Shortens the suspicions that expect more confirmations than the members can give after a leave.
    pub(crate) fn member_left(&mut self, shared: &mut Shared) {
        if self.running.is_empty() {
            return;
        }
        let needed = Bounds::of(shared).needed;
        for (name, suspicion) in self.running.iter_mut().filter(|(_, suspicion)| needed < suspicion.bounds.needed) {
            suspicion.bounds.needed = needed;
            suspicion.reschedule(&mut shared.effects.timers, name);
        }
    }

    /// Extends a suspicion whose timer has just fired.
    pub(crate) fn extend(&mut self, until: Instant, name: NodeName, shared: &mut Shared) {
        if let Some(suspicion) = self.running.get_mut(&name) {
            suspicion.timer = shared.effects.timers.schedule(until, Timer::Suspicion(name));
        }
    }

    /// Ends the suspicion of a member that has refuted or is dead.
    pub(crate) fn end(&mut self, name: &NodeName, shared: &mut Shared) {
        if let Some(suspicion) = self.running.remove(name) {
            shared.effects.timers.cancel(suspicion.timer);
        }
    }

    /// Handles [`Timer::Suspicion`]. Returns a dead message, which [ends](Self::end) the suspicion when it is applied.
    pub(crate) fn due(&self, name: NodeName, shared: &mut Shared) -> Option<Dead> {
        let suspicion = self.running.get(&name)?;
        shared.effects.stats.suspicions_unconfirmed += u64::from(suspicion.is_unconfirmed());
        let incarnation = shared.members.get(&name)?.incarnation;
        Some(Dead { incarnation, node: name, from: shared.local.name.clone() })
    }
}

/// The range of a suspicion's timeout.
#[derive(Debug)]
struct Bounds {
    min: Duration,
    max: Duration,
    /// Confirmations that bring the timeout down to `min`.
    needed: u32,
}

impl Bounds {
    fn of(shared: &Shared) -> Self {
        let config = &shared.config;
        let members = shared.members.iter().filter(|member| member.state != MemberState::Left).count();
        // A node that never probes still gives suspects time to refute.
        let unit = if config.probe_interval.is_zero() { Duration::from_secs(1) } else { config.probe_interval };
        let min = min_timeout(config.suspicion_mult, members, unit);
        let max = min.saturating_mul(config.suspicion_max_mult.max(1));
        Self { min, max, needed: confirmations_needed(config.suspicion_mult, members) }
    }
}

/// Returns the longest time that a suspicion can run.
pub(super) fn longest_timeout(shared: &Shared) -> Duration {
    Bounds::of(shared).max
}

/// One active suspicion and its timer. The shortest and the longest timeout are fixed when it starts.
#[derive(Debug)]
struct Suspicion {
    start: Instant,
    bounds: Bounds,
    /// The first accuser, followed by the confirming members.
    accusers: Vec<NodeName>,
    /// Cancelled if the suspicion ends early.
    timer: TimerId,
}

impl Suspicion {
    /// Starts suspecting `name`.
    fn new(start: Instant, from: NodeName, bounds: Bounds, timers: &mut Timers, name: &NodeName) -> Self {
        let Bounds { min, max, needed } = bounds;
        let timer = timers.schedule(start + timeout(0, needed, min, max), Timer::Suspicion(name.clone()));
        Self { start, bounds, accusers: vec![from], timer }
    }

    /// Records a confirmation and shortens the timeout. Returns `false` if `from` has already confirmed or no more
    /// confirmations are needed.
    fn confirm(&mut self, from: &NodeName, timers: &mut Timers, name: &NodeName) -> bool {
        if self.confirmations() >= self.bounds.needed || self.accusers.contains(from) {
            return false;
        }
        self.accusers.push(from.clone());
        self.reschedule(timers, name);
        true
    }

    fn reschedule(&mut self, timers: &mut Timers, name: &NodeName) {
        timers.cancel(self.timer);
        self.timer = timers.schedule(self.deadline(), Timer::Suspicion(name.clone()));
    }

    fn deadline(&self) -> Instant {
        self.start + timeout(self.confirmations(), self.bounds.needed, self.bounds.min, self.bounds.max)
    }

    /// Returns whether the suspicion has fewer confirmations than expected.
    fn is_unconfirmed(&self) -> bool {
        self.confirmations() < self.bounds.needed
    }

    fn confirmations(&self) -> u32 {
        // The first accuser does not count as a confirmation.
        u32::try_from(self.accusers.len()).unwrap_or(u32::MAX).saturating_sub(1)
    }
}

/// Returns the expected number of confirmations: `suspicion_mult − 2`, or 0 if there are too few other members.
///
/// Source: memberlist v0.6.0, state.go, `suspectNode`.
fn confirmations_needed(suspicion_mult: u32, members: usize) -> u32 {
    let wanted = suspicion_mult.saturating_sub(2);
    let others = u32::try_from(members.saturating_sub(2)).unwrap_or(u32::MAX);
    if others < wanted { 0 } else { wanted }
}

/// Returns the minimum timeout, `mult × max(1, log10(members)) × probe_interval`. The logarithm is truncated to three
/// decimal places.
///
/// Source: memberlist v0.6.0, util.go, `suspicionTimeout`.
fn min_timeout(mult: u32, members: usize, probe_interval: Duration) -> Duration {
    let scale = (members.max(1) as f64).log10().max(1.0);
    let millis = (scale * 1000.0) as u64;
    let nanos = u128::from(mult) * u128::from(millis) * probe_interval.as_nanos() / 1000;
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

/// Returns the timeout after `confirmed` of `needed` confirmations. It falls logarithmically from `max` to `min`.
///
/// Source: memberlist v0.6.0, suspicion.go, `remainingSuspicionTime`.
fn timeout(confirmed: u32, needed: u32, min: Duration, max: Duration) -> Duration {
    if needed == 0 {
        return min;
    }
    let fraction = f64::from(confirmed + 1).ln() / f64::from(needed + 1).ln();
    let seconds = max.as_secs_f64() - fraction * (max.as_secs_f64() - min.as_secs_f64());
    let millis = (seconds * 1000.0).floor().max(0.0) as u64;
    Duration::from_millis(millis).max(min)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Now;

    const MIN: Duration = Duration::from_secs(2);
    const MAX: Duration = Duration::from_secs(30);

    #[test]
    fn the_timeout_follows_the_published_table() {
        let millis: Vec<u128> = (0..=5).map(|n| timeout(n, 3, MIN, MAX).as_millis()).collect();
        assert_eq!(millis, [30_000, 16_000, 7_810, 2_000, 2_000, 2_000]);
        assert_eq!(timeout(0, 0, MIN, MAX), MIN, "without confirmers, the minimum applies immediately");
    }

    #[test]
    fn the_minimum_grows_with_the_logarithm_of_the_cluster() {
        let second = Duration::from_secs(1);
        for (members, millis) in
            [(0, 4_000), (5, 4_000), (10, 4_000), (50, 6_792), (99, 7_980), (100, 8_000), (1000, 12_000)]
        {
            assert_eq!(min_timeout(4, members, second).as_millis(), millis, "{members} members");
        }
    }

    #[test]
    fn small_clusters_need_no_confirmation() {
        assert_eq!(confirmations_needed(4, 2), 0);
        assert_eq!(confirmations_needed(4, 3), 0);
        assert_eq!(confirmations_needed(4, 4), 2);
        assert_eq!(confirmations_needed(1, 100), 0);
    }

    #[test]
    fn each_confirmer_counts_once_up_to_the_required_number() {
        let start = Now::read().mono;
        let name = |i: u32| NodeName::from(format!("n{i}"));
        let subject = name(9);
        let mut timers = Timers::default();
        let bounds = Bounds { min: MIN, max: MAX, needed: 2 };
        let mut suspicion = Suspicion::new(start, name(0), bounds, &mut timers, &subject);
        assert_eq!(timers.next(), Some(start + MAX));
        let mut confirm = |suspicion: &mut Suspicion, i| suspicion.confirm(&name(i), &mut timers, &subject);
        assert!(!confirm(&mut suspicion, 0));
        assert!(confirm(&mut suspicion, 1));
        assert!(!confirm(&mut suspicion, 1));
        assert!(suspicion.is_unconfirmed());
        assert!(confirm(&mut suspicion, 2));
        assert!(!confirm(&mut suspicion, 3));
        assert!(!suspicion.is_unconfirmed());
        assert_eq!((timers.suspicions(), timers.next()), (1, Some(start + MIN)));
    }
}
