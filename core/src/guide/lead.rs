//! Leading: what to decide now, by the clock of the node that leads.

use std::time::{Duration, Instant};

use super::ack::{Ack, Fleet};
use super::advance::{Next, advance};
use super::epoch::{Epoch, EpochId, Step};
use super::words::few;
use crate::migration::Objection;

/// How long one of those who go first may be unwell, before all go back.
const UNWELL: Duration = Duration::from_secs(15);

/// How long a fleet may take for a step, before it stays where it is or goes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Patience {
    /// To say whether it could go; a backfill is part of that.
    pub prepare: Duration,
    /// To go.
    pub commit: Duration,
}

impl Default for Patience {
    fn default() -> Self {
        Self { prepare: Duration::from_secs(600), commit: Duration::from_secs(60) }
    }
}

/// What whoever leads remembers of the last decision: how long it has held, and for how long those who go first have
/// been well.
///
/// That is measured by its own steady clock. The wall clocks of others may be hours off, and its own may be set.
#[derive(Clone, Debug, Default)]
pub struct Leader(Option<Held>);

#[derive(Clone, Debug)]
struct Held {
    id: EpochId,
    step: Step,
    since: Instant,
    /// When each of those who go first said something last, by its own clock: what counts is whether that changes.
    said: Vec<Option<i64>>,
    changed: Instant,
    /// Whether all of them have flipped.
    arrived: bool,
    /// Since when one of them is not there, or not well; from their flip on, once they have flipped.
    unwell: Option<Instant>,
    /// Since when anybody is waited for.
    waits: Option<Instant>,
}

impl Leader {
    /// Says what the next decision is. When the fleet gives up, the decision says for whom it waited. Whoever sees only
    /// a [minority](Fleet::minority) decides nothing, however long that lasts.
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
            // Nothing is remembered: the fleet has its time again when it is seen again.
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
                let waited = waits.map_or_else(|| "those who went first to stay well".to_owned(), |waits| few(&waits));
                Next::Issue(Box::new(Epoch { reason: format!("given up, as it waited for: {waited}"), ..*epoch }))
            }
            next => next,
        }
    }
}

impl Held {
    /// What is remembered of a decision, when this was remembered before.
    fn after(before: Option<Self>, (id, latest): (&EpochId, &Epoch), now: Instant) -> Self {
        let since = match before {
            Some(same) if same.id == *id => return same,
            // Those who go first are told once more when one of them had forgotten it. Over and over is no way on.
            Some(before) if before.step == latest.step && before.goes_first() => before.since,
            _ => now,
        };
        let (id, step) = (id.clone(), latest.step.clone());
        Self { id, step, since, said: Vec::new(), changed: now, arrived: false, unwell: None, waits: None }
    }

    /// Whether some go before all others.
    const fn goes_first(&self) -> bool {
        matches!(self.step, Step::Commit { only: Some(_), .. })
    }

    /// Notes how those are who go first.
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
        // After every flip a node copies and compares the stores anew. That is part of going, and has its time.
        let settles = now.saturating_duration_since(self.since) <= patience.commit;
        let is_usual = |why: &Objection| matches!(why, Objection::BackfillRuns { .. } | Objection::NotCompared { .. });
        let is_well = |ack: &Ack| is_there(ack) && ack.holding(latest).all(|(_, why)| settles && is_usual(why));
        let all_are_well = answers.iter().all(|ack| ack.is_some_and(is_well));
        self.unwell = self.unwell.or(Some(now)).filter(|_| !all_are_well);
    }

    /// Whether the fleet had its time for this step.
    fn is_late(&self, soak: Duration, patience: Patience, now: Instant) -> bool {
        let lasts = |since: Instant| now.saturating_duration_since(since);
        let held = lasts(self.since);
        match &self.step {
            Step::Prepare { .. } => held > patience.prepare,
            _ if !self.goes_first() => held > patience.commit,
            // One of those who go first that is unwell for a moment is no reason to go back, and neither is a node that
            // has just started and not answered yet. But who is unwell again and again must not keep the fleet apart
            // for ever.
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
