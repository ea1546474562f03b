//! Applies timeouts to the leader's decisions, using the leader's own clock.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::ack::{Ack, Fleet};
use super::advance::{Next, advance};
use super::epoch::{Epoch, EpochId, Step};
use super::words::few;
use crate::migration::{Objection, millis};

/// How long a canary may be unhealthy before the flip is rolled back.
const UNWELL: Duration = Duration::from_secs(15);

/// Timeouts for the steps of a guided migration. After a timeout the fleet stays in, or returns to, its current stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Patience {
    /// Time for all nodes to report that they can proceed, including any backfill. Default: 10 min.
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
pub struct Leader(Option<Held>);

#[derive(Clone, Debug)]
struct Held {
    id: EpochId,
    step: Step,
    since: Instant,
    /// The timestamp of each canary's latest acknowledgement. It is from the canary's clock, so only changes matter.
    said: Vec<Option<i64>>,
    changed: Instant,
    /// Whether all canaries have flipped.
    arrived: bool,
    /// Since when a canary has been unhealthy or not flipped. Reset once, when all canaries have flipped.
    unwell: Option<Instant>,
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
        let held = self.0.insert(Held::after(before, (id, latest), now));
        held.look((id, latest), fleet, patience, now);
        let soak = Duration::from_millis(latest.soak_ms);
        let soaked = now.saturating_duration_since(held.changed) > soak;
        let waits = match advance((id, latest), fleet, false, soaked) {
            Next::Wait(waits) => Some(waits),
            Next::Watch => None,
            next => return next,
        };
        held.waits = held.waits.or(Some(now)).filter(|_| waits.is_some());
        if now.saturating_duration_since(held.since) <= held.timeout(soak, patience) {
            return waits.map_or(Next::Watch, Next::Wait);
        }
        match advance((id, latest), fleet, true, soaked) {
            Next::Issue(epoch) if epoch.goal != latest.goal => {
                let waited = waits.map_or_else(|| "the canaries to stay healthy".to_owned(), |waits| few(&waits));
                Next::Issue(Box::new(Epoch { reason: format!("timed out waiting for: {waited}"), ..*epoch }))
            }
            next => next,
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
        let held = self.0.as_ref().filter(|held| held.id == *id)?;
        let left = |limit: Duration, since: Instant| millis(limit.saturating_sub(now.saturating_duration_since(since)));
        let soak = Duration::from_millis(latest.soak_ms);
        Some(Countdown {
            timeout_ms: left(held.timeout(soak, patience), held.since),
            soak_ms: (held.arrived && held.waits.is_none()).then(|| left(soak, held.changed)),
            steady_ms: None,
        })
    }
}

impl Held {
    /// Returns the timers for the latest decision, given the previous timers.
    fn after(before: Option<Self>, (id, latest): (&EpochId, &Epoch), now: Instant) -> Self {
        let since = match before {
            Some(same) if same.id == *id => return same,
            // A canary commit is reissued when a canary loses its state. Keep the start time so that repeated reissues
            // still time out.
            Some(before) if before.step == latest.step && before.goes_first() => before.since,
            _ => now,
        };
        let (id, step) = (id.clone(), latest.step.clone());
        Self { id, step, since, said: Vec::new(), changed: now, arrived: false, unwell: None, waits: None }
    }

    /// Returns whether the step is a canary commit.
    const fn goes_first(&self) -> bool {
        matches!(self.step, Step::Commit { only: Some(_), .. })
    }

    /// Updates the canaries' health timers.
    fn look(&mut self, (id, latest): (&EpochId, &Epoch), fleet: &Fleet, patience: Patience, now: Instant) {
        let Step::Commit { next, only: Some(only) } = &latest.step else { return };
        let answers: Vec<Option<&Ack>> = only.iter().map(|node| fleet.nodes.get(node)?.as_ref()).collect();
        let said: Vec<Option<i64>> = answers.iter().map(|ack| ack.map(|ack| ack.unix_ms)).collect();
        if self.said != said {
            (self.said, self.changed) = (said, now);
        }
        let is_there = |ack: &Ack| ack.epoch == *id && ack.stage == *next;
        if !self.arrived && answers.iter().all(|ack| ack.is_some_and(is_there)) {
            (self.arrived, self.unwell) = (true, None);
        }
        // Every flip triggers a new backfill and comparison. Tolerate their closed gates until the commit timeout.
        let settles = now.saturating_duration_since(self.since) <= patience.commit;
        let is_usual = |why: &Objection| matches!(why, Objection::BackfillRuns { .. } | Objection::NotCompared { .. });
        let is_well = |ack: &Ack| is_there(ack) && ack.holding(latest).all(|(_, why)| settles && is_usual(why));
        let all_are_well = answers.iter().all(|ack| ack.is_some_and(is_well));
        self.unwell = self.unwell.or(Some(now)).filter(|_| !all_are_well);
    }

    /// Returns how long after its start the step times out.
    fn timeout(&self, soak: Duration, patience: Patience) -> Duration {
        match &self.step {
            Step::Prepare { .. } => patience.prepare,
            _ if !self.goes_first() => patience.commit,
            // Neither a briefly unhealthy canary nor a newly started node that has not answered causes a rollback. The
            // overall limit stops a flapping canary from keeping the fleet split forever.
            _ => {
                let after = |at: Instant, limit| at.saturating_duration_since(self.since).saturating_add(limit);
                let to_arrive = if self.arrived { Duration::ZERO } else { patience.commit };
                let unwell = self.unwell.map(|at| after(at, UNWELL).max(to_arrive));
                let blocked = self.waits.map(|at| after(at, patience.prepare).max(patience.commit));
                unwell.into_iter().chain(blocked).fold(soak.saturating_add(patience.prepare), Duration::min)
            }
        }
    }
}
