//! Applies timeouts to the leader's decisions, using the leader's own clock.

use std::time::{Duration, Instant};

use super::ack::{Ack, Fleet};
use super::advance::{Next, advance};
use super::epoch::{Epoch, EpochId, Step};
use super::words::few;
use crate::migration::Objection;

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
        if !held.is_late(soak, patience, now) {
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

    /// Returns whether the step has timed out.
    fn is_late(&self, soak: Duration, patience: Patience, now: Instant) -> bool {
        let lasts = |since: Instant| now.saturating_duration_since(since);
        let held = lasts(self.since);
        match &self.step {
            Step::Prepare { .. } => held > patience.prepare,
            _ if !self.goes_first() => held > patience.commit,
            // Neither a briefly unhealthy canary nor a newly started node that has not answered causes a rollback. The
            // overall limit stops a flapping canary from keeping the fleet split forever.
            _ => {
                let is_unwell = self.unwell.is_some_and(|since| lasts(since) > UNWELL);
                let is_held = self.waits.is_some_and(|since| lasts(since) > patience.prepare);
                let had_time = held > patience.commit;
                (is_unwell && (self.arrived || had_time))
                    || (is_held && had_time)
                    || held > soak.saturating_add(patience.prepare)
            }
        }
    }
}
