//! Applies timeouts to the leader's decisions, using the leader's own clock.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::ack::{Ack, Fleet};
use super::advance::{Next, advance};
use super::epoch::{Epoch, EpochId, Step};
use super::progress::{Counts, Work, keys_done};
use super::summary::summarize;
use crate::migration::{Objection, millis};

/// How long a canary may be unhealthy before the flip is rolled back.
const MAX_CANARY_UNHEALTHY: Duration = Duration::from_secs(15);

/// Timeouts for the steps of a guided migration. After a timeout the fleet stays in, or returns to, its current stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Patience {
    /// Time for all nodes to report that they can proceed. It counts from the last progress of a backfill, restore or
    /// comparison that blocks the step. Default: 10 min.
    pub prepare: Duration,
    /// Time for all nodes to enter the stage. Default: 1 min.
    pub commit: Duration,
}

impl Default for Patience {
    fn default() -> Self {
        Self { prepare: Duration::from_secs(600), commit: Duration::from_secs(60) }
    }
}

/// The time left in the step that a guided migration is waiting for, by the leader's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Countdown {
    /// Milliseconds until the step times out, unless the fleet makes progress.
    pub timeout_ms: u64,
    /// Milliseconds until the canaries have been healthy for the soak time. Set while they are being observed.
    pub soak_ms: Option<u64>,
    /// Milliseconds until the leader's rings have been unchanged for `migration.steady_for`. Set while the flip waits
    /// for that. A node that started more recently needs longer.
    pub steady_ms: Option<u64>,
}

/// The leader's timers: how long the latest decision has been in effect, and how long the canaries have been healthy.
///
/// They use the leader's monotonic clock, because other nodes' wall clocks may be hours off and its own may be
/// adjusted.
#[derive(Clone, Debug, Default)]
pub struct Leader(Option<StepTimers>);

#[derive(Clone, Debug)]
struct StepTimers {
    id: EpochId,
    step: Step,
    since: Instant,
    counts: Counts,
    /// When the work that blocks the step last advanced, or else when the step began.
    progressed: Instant,
    /// The timestamp of each canary's latest acknowledgement. It comes from the canary's clock, so it is used only to
    /// detect a new acknowledgement.
    ack_times: Vec<Option<i64>>,
    changed: Instant,
    /// Whether all canaries have flipped.
    arrived: bool,
    /// Since when any canary has been unhealthy or has not yet flipped. This timer is reset once, when the last canary
    /// flips.
    unhealthy_since: Option<Instant>,
    /// Since when the step has been blocked.
    waits: Option<Instant>,
}

impl Leader {
    /// Returns the next action. If a step times out, the resulting decision's reason names the blockers.
    ///
    /// A leader that sees only a [minority](Fleet::minority) of the fleet waits indefinitely.
    #[must_use]
    pub fn decide(
        &mut self,
        (id, latest): (&EpochId, &Epoch),
        fleet: &Fleet,
        patience: Patience,
        now: Instant,
    ) -> Next {
        let before = self.0.take();
        if let Some(reason) = fleet.minority(&latest.overrides) {
            // The timers were dropped above, so they restart when a majority is visible again.
            return Next::Wait(vec![reason]);
        }
        let timers = self.0.insert(StepTimers::after(before, (id, latest), now));
        timers.update_progress(latest, fleet, now);
        timers.update_canaries((id, latest), fleet, patience, now);
        let soak = Duration::from_millis(latest.soak_ms);
        let soaked = now.saturating_duration_since(timers.changed) > soak;
        let waits = match advance((id, latest), fleet, false, soaked) {
            Next::Wait(waits) => Some(waits),
            Next::Soak => None,
            next => return next,
        };
        timers.waits = timers.waits.or(Some(now)).filter(|_| waits.is_some());
        if now.saturating_duration_since(timers.since) <= timers.timeout(soak, patience) {
            return waits.map_or(Next::Soak, Next::Wait);
        }
        match advance((id, latest), fleet, true, soaked) {
            Next::Issue(epoch) if epoch.goal != latest.goal => {
                let waited = waits.map_or_else(
                    || "the canaries to stay healthy".to_owned(),
                    |waits| summarize(&fleet.group_waits(&waits)),
                );
                Next::Issue(Box::new(Epoch { reason: format!("timed out waiting for: {waited}"), ..*epoch }))
            }
            next => next,
        }
    }

    /// Records how many keys the leader's final comparison has finished.
    pub(super) fn record_final_comparison(&mut self, done: usize, now: Instant) {
        if let Some(timers) = &mut self.0 {
            timers.record(Work::FinalComparison, done, now);
        }
    }

    /// Returns the time left for the latest decision, or `None` if its timers are not running. The caller fills in
    /// `steady_ms`.
    pub(super) fn countdown(
        &self,
        (id, latest): (&EpochId, &Epoch),
        patience: Patience,
        now: Instant,
    ) -> Option<Countdown> {
        let timers = self.0.as_ref().filter(|timers| timers.id == *id)?;
        let left = |limit: Duration, since: Instant| millis(limit.saturating_sub(now.saturating_duration_since(since)));
        let soak = Duration::from_millis(latest.soak_ms);
        Some(Countdown {
            timeout_ms: left(timers.timeout(soak, patience), timers.since),
            soak_ms: (timers.arrived && timers.waits.is_none()).then(|| left(soak, timers.changed)),
            steady_ms: None,
        })
    }
}

/// The view of the nodes that do not lead.
impl Fleet {
    /// Returns whether the fleet is in the middle of a step whose leader is dead, cut off or restarted. The step then
    /// continues only if an operator repeats the order.
    #[doc(hidden)]
    #[must_use]
    pub fn has_lost_leader(&self, latest: &Epoch) -> bool {
        // An acknowledgement of another decision may predate the node's lead.
        let has_restarted = |ack: &Ack| !ack.leads && ack.epoch == latest.id();
        !latest.is_at_goal() && self.nodes.get(&latest.issuer).is_none_or(|ack| ack.as_ref().is_some_and(has_restarted))
    }

    /// Estimates the milliseconds until the canaries' soak ends, or returns `None` if no soak is running. It compares
    /// wall clocks, so it is only for display.
    #[doc(hidden)]
    #[must_use]
    pub fn soak_left(&self, latest: &Epoch, now_unix_ms: i64) -> Option<u64> {
        let Step::Commit { only: Some(canaries), .. } = &latest.step else { return None };
        if self.has_lost_leader(latest) || advance((&latest.id(), latest), self, false, false) != Next::Soak {
            return None;
        }
        // The leader restarts the soak with each new acknowledgement of a canary.
        let started = canaries.iter().filter_map(|node| Some(self.nodes.get(node)?.as_ref()?.unix_ms)).max()?;
        Some(latest.soak_ms.saturating_sub(u64::try_from(now_unix_ms.saturating_sub(started)).unwrap_or(0)))
    }
}

impl StepTimers {
    /// Returns the timers for the latest decision, given the previous timers.
    fn after(before: Option<Self>, (id, latest): (&EpochId, &Epoch), now: Instant) -> Self {
        let reissued = match before {
            Some(same) if same.id == *id => return same,
            // A canary commit is reissued when a canary loses its state. Keep the start time so that repeated reissues
            // still time out.
            before => before.filter(|before| before.step == latest.step && before.is_canary()),
        };
        Self {
            id: id.clone(),
            step: latest.step.clone(),
            since: reissued.as_ref().map_or(now, |before| before.since),
            progressed: reissued.as_ref().map_or(now, |before| before.progressed),
            counts: reissued.map(|before| before.counts).unwrap_or_default(),
            ack_times: Vec::new(),
            changed: now,
            arrived: false,
            unhealthy_since: None,
            waits: None,
        }
    }

    /// Returns whether the step is a canary commit.
    const fn is_canary(&self) -> bool {
        matches!(self.step, Step::Commit { only: Some(_), .. })
    }

    /// Records the progress that the nodes report with their blockers.
    fn update_progress(&mut self, latest: &Epoch, fleet: &Fleet, now: Instant) {
        for (node, ack) in &fleet.nodes {
            for (gate, objection) in ack.iter().flat_map(|ack| ack.blocking_gates(latest)) {
                if let Some(done) = keys_done(objection) {
                    self.record(Work::Gate { node: node.clone(), gate: gate.clone() }, done, now);
                }
            }
        }
    }

    fn record(&mut self, work: Work, done: usize, now: Instant) {
        if self.counts.record(work, done) {
            self.progressed = now;
        }
    }

    /// Updates the canaries' health timers.
    fn update_canaries(&mut self, (id, latest): (&EpochId, &Epoch), fleet: &Fleet, patience: Patience, now: Instant) {
        let Step::Commit { next, only: Some(only) } = &latest.step else { return };
        let acks: Vec<Option<&Ack>> = only.iter().map(|node| fleet.nodes.get(node)?.as_ref()).collect();
        let ack_times: Vec<Option<i64>> = acks.iter().map(|ack| ack.map(|ack| ack.unix_ms)).collect();
        if self.ack_times != ack_times {
            self.ack_times = ack_times;
            self.changed = now;
        }
        let is_there = |ack: &Ack| ack.epoch == *id && ack.stage == *next;
        if !self.arrived && acks.iter().all(|ack| ack.is_some_and(is_there)) {
            self.arrived = true;
            self.unhealthy_since = None;
        }
        // Every flip starts a new backfill and store comparison, which keep their gates closed for a while. Ignore
        // these blockers when judging a canary's health, until the commit timeout has passed without progress.
        let settles = now.saturating_duration_since(self.progressed) <= patience.commit;
        let is_expected = |why: &Objection| match why {
            Objection::BackfillRuns { .. } | Objection::NotCompared { .. } => true,
            Objection::SizesUnknown { error, .. } => error.is_none() || keys_done(why).is_some(),
            _ => false,
        };
        let is_healthy =
            |ack: &Ack| is_there(ack) && ack.blocking_gates(latest).all(|(_, why)| settles && is_expected(why));
        let all_healthy = acks.iter().all(|ack| ack.is_some_and(is_healthy));
        self.unhealthy_since = self.unhealthy_since.or(Some(now)).filter(|_| !all_healthy);
    }

    /// Returns how long after its start the step times out.
    fn timeout(&self, soak: Duration, patience: Patience) -> Duration {
        let after = |at: Instant, limit| at.saturating_duration_since(self.since).saturating_add(limit);
        match &self.step {
            Step::Prepare { .. } => after(self.progressed, patience.prepare),
            _ if !self.is_canary() => patience.commit,
            // A canary commit times out at the earliest of three limits: a canary stays unhealthy, the step stays
            // blocked, or the soak overruns. The first two tolerate a briefly unhealthy canary and a new node that has
            // not answered yet. The last stops a flapping canary from keeping the fleet split forever.
            _ => {
                let to_arrive = if self.arrived { Duration::ZERO } else { patience.commit };
                let unhealthy_since = self.unhealthy_since.map(|at| after(at, MAX_CANARY_UNHEALTHY).max(to_arrive));
                let blocked =
                    self.waits.map(|at| after(at.max(self.progressed), patience.prepare).max(patience.commit));
                let overrun = after(self.progressed, soak.saturating_add(patience.prepare));
                unhealthy_since.into_iter().chain(blocked).fold(overrun, Duration::min)
            }
        }
    }
}
