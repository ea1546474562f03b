//! Changing the primary while everything goes on.
//!
//! The node first joins all that it knows (what it delivered to readers and what it acknowledged to writers) into the
//! new primary, then swaps. While it does so, reads and writes go on at the old primary, so there may be something new
//! to carry over when it is through: it goes round a few times, and what is new in the last round-trip follows right
//! after the swap, before which no reader can fall back either, because reads are joined with what is known.
//!
//! Something that this node knows may have been deleted by another one since, and nobody who does not watch the key is
//! told. So, when the mirror is on and all that is alive is on its way into the new primary anyway, the old primary is
//! first asked for its keys, and what it does not have any more is forgotten instead of carried over. An old primary
//! that does not answer does not hold up the flip: then everything is carried over.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::event::MigrationEvent;
use super::job::{Asker, Job};
use super::message::{Task, TaskResult};
use super::outbox::Reason;
use super::shared::Shared;
use super::side::Side;
use super::status::{Gate, PendingFlip, millis};
use crate::clock::Now;
use crate::kv::StoreError;

/// Rounds before a busy node swaps although something new came in meanwhile.
const MAX_ROUNDS: u32 = 4;

/// See the [module documentation](self).
#[derive(Debug, Default)]
pub(super) struct Flip(Option<Pending>);

/// A flip that was asked for.
#[derive(Debug)]
struct Pending {
    to: Side,
    since: Instant,
    /// Why it does not go on.
    reason: Option<String>,
    stage: FlipStage,
    delay_reported: bool,
    /// The gates that were closed when that was reported last.
    closed: Vec<Cow<'static, str>>,
}

#[derive(Debug)]
enum FlipStage {
    /// It waits for the gates, if it has to.
    Waits,
    /// The old primary is asked which keys it has.
    Surveys {
        /// Known keys that were in none of the answers, and of which nothing was heard meanwhile.
        doubtful: BTreeSet<Arc<str>>,
        failed: bool,
    },
    /// What is known is on its way into the new primary.
    CarriesOver {
        round: u32,
        /// The position up to which it must arrive.
        up_to: u64,
    },
}

/// The new primary has what it must have: the owner swaps.
#[derive(Clone, Copy, Debug)]
pub(super) struct Swap {
    pub(super) to: Side,
    /// Since the request.
    pub(super) took: Duration,
}

impl Flip {
    /// A flip that was pending when the actor died goes on.
    pub(super) fn resume(shared: &Shared, now: Now) -> Self {
        Self(shared.durable.pending.map(|to| Pending::new(to, now.mono)))
    }

    /// The runtime configuration names the primary.
    pub(super) fn request(&mut self, shared: &mut Shared, side: Side, now: Now) {
        match &self.0 {
            Some(pending) if pending.to == side => return,
            Some(_) => return self.cancel(shared),
            None if side == shared.durable.primary => return,
            None => {}
        }
        self.0 = Some(Pending::new(side, now.mono));
        shared.durable.pending = Some(side);
        shared.event(MigrationEvent::FlipBegun { from: shared.primary_kind(), to: shared.config.kind(side) });
    }

    /// Stays with the present primary.
    pub(super) fn cancel(&mut self, shared: &mut Shared) {
        let Some(pending) = self.0.take() else { return };
        shared.requests.withdraw_all(Asker::Flip);
        (shared.durable.pending, shared.carrying) = (None, None);
        if !shared.durable.mirror {
            // With the mirror on, everything belongs into the other store anyway.
            shared.durable.outbox[pending.to.index()].drop_carry_over(None);
        }
        shared.event(MigrationEvent::FlipCancelled { stays: shared.primary_kind() });
        shared.publish();
    }

    /// Whether the gates decide if it goes on.
    pub(super) fn waits_for_gates(&self, shared: &Shared) -> bool {
        let waits =
            |pending: &Pending| matches!(pending.stage, FlipStage::Waits) && shared.keeps_from(pending.to).is_none();
        shared.config.require_parity && !shared.guided && self.0.as_ref().is_some_and(waits)
    }

    /// Begins the carry-over or goes on with it. `closed`: the gates that keep it waiting. Returns the swap when it is
    /// time.
    pub(super) fn step(&mut self, shared: &mut Shared, closed: Vec<Gate>, now: Now) -> Option<Swap> {
        let pending = self.0.as_mut()?;
        if let Some(reason) = shared.keeps_from(pending.to) {
            pending.delay(shared, reason);
            return None;
        }
        match pending.stage {
            FlipStage::Waits => {
                if pending.may_leave(shared, closed) {
                    pending.survey(shared, now);
                }
            }
            FlipStage::Surveys { .. } => {
                if shared.requests.all_answered(Asker::Flip) {
                    pending.forget_gone(shared);
                    pending.carry_over(shared, now);
                }
            }
            FlipStage::CarriesOver { .. } => {}
        }
        if pending.is_through(shared) { self.swap(shared, now) } else { None }
    }

    /// Ends the flip: the new primary is one from now on.
    pub(super) fn swap(&mut self, shared: &mut Shared, now: Now) -> Option<Swap> {
        let pending = self.0.take()?;
        (shared.durable.pending, shared.carrying) = (None, None);
        Some(Swap { to: pending.to, took: now.mono.saturating_duration_since(pending.since) })
    }

    /// Something new was heard of a key: it is not one that went away before the flip.
    pub(super) fn heard(&mut self, key: &str) {
        if let Some(Pending { stage: FlipStage::Surveys { doubtful, .. }, .. }) = &mut self.0 {
            doubtful.remove(key);
        }
    }

    /// The old primary answered with its keys, or failed to.
    pub(super) fn answered(&mut self, result: Result<TaskResult, StoreError>) {
        let Some(Pending { stage: FlipStage::Surveys { doubtful, failed }, .. }) = &mut self.0 else { return };
        match result {
            Ok(TaskResult::Keys(keys)) => {
                for key in keys {
                    doubtful.remove(key.as_str());
                }
            }
            _ => *failed = true,
        }
    }

    /// Something could not be sent to a side: when a flip waits for it, say why.
    pub(super) fn carry_over_failed(&mut self, shared: &mut Shared, side: Side, error: &StoreError) {
        if shared.carrying == Some(side)
            && let Some(pending) = &mut self.0
        {
            pending.delay(shared, error.to_string());
        }
    }

    pub(super) fn status(&self, shared: &Shared, now: Now) -> Option<PendingFlip> {
        let pending = self.0.as_ref()?;
        Some(PendingFlip {
            to: shared.config.kind(pending.to),
            since_ms: millis(now.mono.saturating_duration_since(pending.since)),
            reason: pending.reason.clone().unwrap_or_else(|| "carrying over the last known values".to_owned()),
        })
    }
}

impl Pending {
    const fn new(to: Side, since: Instant) -> Self {
        Self { to, since, reason: None, stage: FlipStage::Waits, delay_reported: false, closed: Vec::new() }
    }

    /// Whether this node may leave its primary. If not, the flip says why, and reports it once for each set of reasons:
    /// the figures in them change all the time.
    fn may_leave(&mut self, shared: &mut Shared, closed: Vec<Gate>) -> bool {
        let names: Vec<_> = closed.iter().map(|gate| gate.name.clone()).collect();
        if names.is_empty() {
            self.closed.clear();
            return true;
        }
        let reason = closed.into_iter().map(|gate| gate.reason).collect::<Vec<_>>().join("; ");
        self.reason = Some(reason.clone());
        if self.closed != names {
            self.closed = names;
            shared.event(MigrationEvent::FlipHeld { to: shared.config.kind(self.to), reason });
            shared.publish();
        }
        false
    }

    /// Asks the old primary which keys it has, where that matters.
    fn survey(&mut self, shared: &mut Shared, now: Now) {
        let prefixes = shared.config.prefixes.clone();
        let listed = |key: &&Arc<str>| prefixes.iter().any(|prefix| key.starts_with(prefix.as_str()));
        let doubtful: BTreeSet<_> = shared.durable.known.keys().filter(listed).cloned().collect();
        if !shared.durable.mirror || doubtful.is_empty() {
            return self.carry_over(shared, now);
        }
        for prefix in prefixes {
            shared.requests.ask(Job::Flip(prefix.clone()), self.to.other(), Task::List { prefix });
        }
        self.reason = None;
        self.stage = FlipStage::Surveys { doubtful, failed: false };
        shared.publish();
    }

    /// What the old primary does not have any more is not carried over.
    fn forget_gone(&self, shared: &mut Shared) {
        if let FlipStage::Surveys { doubtful, failed: false } = &self.stage {
            for key in doubtful {
                shared.durable.known.remove(key);
            }
        }
    }

    fn carry_over(&mut self, shared: &mut Shared, now: Now) {
        if shared.policy.carries_over() {
            for (key, value) in shared.durable.known.clone().iter() {
                shared.enqueue(self.to, key, value, Reason::CarryOver, now);
            }
        }
        self.reason = None;
        self.stage = FlipStage::CarriesOver { round: 1, up_to: shared.durable.seq };
        shared.carrying = Some(self.to);
        shared.publish();
    }

    /// Whether what had to go to the new primary is there. A busy node goes round a few times, and then swaps all the
    /// same.
    fn is_through(&mut self, shared: &Shared) -> bool {
        let FlipStage::CarriesOver { round, up_to } = &mut self.stage else { return false };
        let outbox = &shared.durable.outbox[self.to.index()];
        if !shared.policy.carries_over() {
            return true;
        }
        if !outbox.sent_up_to(*up_to) {
            return false;
        }
        if outbox.len() == 0 || *round >= MAX_ROUNDS {
            return true;
        }
        (*round, *up_to) = (*round + 1, shared.durable.seq);
        false
    }

    fn delay(&mut self, shared: &mut Shared, reason: String) {
        self.reason = Some(reason.clone());
        if !std::mem::replace(&mut self.delay_reported, true) {
            shared.event(MigrationEvent::FlipHeld { to: shared.config.kind(self.to), reason });
        }
    }
}
