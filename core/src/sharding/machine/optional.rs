//! Carries out moves for load, which are *optional*: they are called off if they would lose work.
//!
//! The owner drains the shard before it stops it, and can undo that until the stop. It calls a move off by publishing
//! the next plan, with itself as the target. That is an ordinary change of the view, so the proof of a single owner
//! still holds. `loans` covers the time after the stop.
//!
//! Without leases, a target that does not know that a move is for load takes the shard over one handoff timeout after a
//! change of the members. An owner whose move takes long therefore publishes that it pins its shards, and peers stop
//! waiting for them.

use std::collections::BTreeMap;
use std::time::Duration;

use super::handoff::{Phase, Slot};
use super::{BUSY_TICK, Output, ShardMachine, StopReason};
use crate::sharding::participants::Agreement;
use crate::sharding::rules::Rule;

/// The number of handoff timeouts for which a shard may work off its backlog.
const CATCH_UP_TIMEOUTS: u32 = 4;

/// The shortest interval at which a draining shard is checked.
const FIRST_CHECK: Duration = Duration::from_millis(1);

const INTERRUPTED: &str = "the participants have changed";

/// The new work that a running shard admits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// Requests and messages.
    All,
    /// Only messages, which the requests in progress may still send.
    Messages,
    /// Only the messages that the handlers in progress may be waiting for.
    Awaited,
}

/// The unfinished work of a running shard.
#[derive(Clone, Copy, Debug, Default)]
pub struct Backlog {
    /// The number of queued tells.
    pub tells: usize,
    /// Whether a request holds a guard or the shard's handle.
    pub has_requests: bool,
    /// Whether a message is queued, or a handler is unfinished.
    pub has_work: bool,
}

/// The optional moves of the shards that run on this node.
#[derive(Debug, Default)]
pub(super) struct Drains {
    moves: BTreeMap<u32, Drain>,
    /// The shard whose backlog comes before those of its neighbours.
    favoured: Option<u32>,
    /// Until when the neighbours may still work off the tells that they have delayed.
    delayed_until: Duration,
    /// When a shard last stopped for load.
    stopped_at: Duration,
    /// The moves that were lately called off. A rival plan of the same generation can bring one back.
    refusals: BTreeMap<u32, Refusal>,
}

#[derive(Debug)]
struct Refusal {
    until: Duration,
    reason: &'static str,
}

#[derive(Clone, Copy, Debug)]
struct Drain {
    stage: Stage,
    /// When the target became ready.
    began: Duration,
    /// The start of the time limit of the stage.
    since: Duration,
    /// An observation since the last step.
    backlog: Option<Backlog>,
    /// Whether the participants have changed during the move.
    is_interrupted: bool,
}

impl Drain {
    const fn new(now: Duration) -> Self {
        Self { stage: Stage::AwaitingTarget, began: now, since: now, backlog: None, is_interrupted: false }
    }

    const fn admission(self) -> Admission {
        match self.stage {
            Stage::Closed(admission) => admission,
            _ => Admission::All,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    AwaitingTarget,
    /// The shard stays open while its backlog shrinks.
    CatchingUp {
        fewest_tells: usize,
    },
    Closed(Admission),
    Stopping,
}

impl Drains {
    pub(super) fn has_delayed_tells(&self, now: Duration) -> bool {
        now < self.delayed_until
    }

    /// Returns the times at which the closed shards were closed.
    pub(super) fn closed_since(&self) -> impl Iterator<Item = Duration> {
        self.moves.values().filter(|drain| matches!(drain.stage, Stage::Closed(_))).map(|drain| drain.since)
    }

    /// Returns when the draining shards must be observed again. Most are idle within milliseconds.
    pub(super) fn next_check(&self, now: Duration) -> Option<Duration> {
        let draining =
            self.moves.values().filter(|drain| matches!(drain.stage, Stage::CatchingUp { .. } | Stage::Closed(_)));
        draining.map(|drain| now + (now.saturating_sub(drain.began) / 4).clamp(FIRST_CHECK, BUSY_TICK)).min()
    }
}

impl ShardMachine {
    /// Observes the shards that are about to move for load. Call it before each [`ShardMachine::step`].
    pub fn observe_backlogs(&mut self, backlog: impl Fn(u32) -> Backlog) {
        for (&shard, drain) in &mut self.drains.moves {
            drain.backlog = Some(backlog(shard));
        }
    }

    /// Returns `true` if a shard is to leave this node only for load.
    pub(super) fn may_keep(&self, slot: &Slot) -> bool {
        slot.giver.as_ref() == Some(&self.config.own.id)
    }

    /// Returns `true` if peers must not wait for this node's shards.
    pub(super) fn has_slow_move(&self) -> bool {
        let is_refused = |shard: &u32| self.drains.refusals.contains_key(shard);
        self.rules.has(Rule::PinSlowMoves)
            && self.drains.moves.iter().any(|(shard, drain)| self.is_slow(drain) || is_refused(shard))
    }

    fn is_slow(&self, drain: &Drain) -> bool {
        drain.stage != Stage::AwaitingTarget && self.now >= drain.began + self.config.handoff_timeout / 10
    }

    /// Decides that a shard stays on this node, if its move is optional.
    pub(super) fn refuse_move(&mut self, shard: u32, reason: &'static str) {
        self.drains.refusals.insert(shard, Refusal { until: self.now + self.config.handoff_timeout, reason });
    }

    /// Makes the moves in progress wait for their targets again, after a change of the participants.
    ///
    /// They are refused once they are slow, because their pins would delay the moves of the join or the leave. Refusing
    /// quick ones too would let every rolling restart change the plan.
    pub(super) fn interrupt_moves(&mut self, now: Duration) {
        for (shard, drain) in self.drains.moves.clone() {
            if self.is_slow(&drain) {
                self.refuse_move(shard, INTERRUPTED);
            } else if drain.stage != Stage::Stopping {
                self.drains.moves.insert(shard, Drain { is_interrupted: true, ..Drain::new(now) });
                self.update_admission(shard, drain.admission(), Admission::All);
            }
        }
    }

    fn update_admission(&mut self, shard: u32, old: Admission, new: Admission) {
        if new != old && self.slots[shard as usize].run.as_ref().is_some_and(|run| run.phase == Phase::Running) {
            self.outputs.push_back(Output::Admit(shard, new));
        }
    }

    /// Ends the moves that have arrived, and calls off those that were refused or whose shard fails to load here.
    pub(super) fn review_moves(&mut self, now: Duration) {
        self.drains.refusals.retain(|_, refusal| now < refusal.until);
        if self.plan_in_force().is_none() {
            return;
        }
        let own = self.config.own.id.clone();
        // Read this before the loop, because each move that is called off sets `is_replanned`.
        let has_new_members = !self.balancer.is_replanned;
        for shard in 0..self.config.shards {
            let slot = &self.slots[shard as usize];
            if self.owner(slot).is_some_and(|owner| Some(&owner.id) != slot.giver.as_ref()) {
                self.slots[shard as usize].giver = None;
            }

            let slot = &self.slots[shard as usize];
            let is_running = slot.run.as_ref().is_some_and(|run| run.phase == Phase::Running);
            let can_stay = self.may_keep(slot) && (is_running || self.loans.was_returned(shard));
            let has_failed = slot.failed.is_some() && slot.run.is_none() && self.is_target(shard);
            if let Some(reason) = self.drains.refusals.get(&shard).filter(|_| can_stay).map(|refusal| refusal.reason) {
                // After a join or other call-offs, this node may have more shards than any plan can give it.
                if !self.call_off(now, shard, &own, reason) && (self.loans.end_returned(shard) || has_new_members) {
                    self.slots[shard as usize].giver = None;
                }
            } else if let Some(fallback) = slot.fallback.clone().filter(|_| has_failed) {
                self.call_off(now, shard, &fallback, "the shard failed to load on its target");
            }
        }
    }

    /// Advances the optional moves of this node's shards, and opens the shards whose move is no longer one.
    pub(super) fn drain_shards(&mut self, now: Duration) {
        if self.config.balance_round.is_none() {
            return;
        }
        let is_pinned = self.has_slow_move();
        let favoured = self.drains.favoured;
        for shard in 0..self.config.shards {
            let slot = &self.slots[shard as usize];
            let is_leaving = self.may_keep(slot) && !self.is_target(shard);
            let phase = slot.run.as_ref().map(|run| run.phase).filter(|_| is_leaving);
            let old = self.drains.moves.remove(&shard);
            let fresh = Drain::new(now);
            let new = match phase {
                Some(Phase::Running) if self.drains.refusals.contains_key(&shard) => Some(fresh),
                Some(Phase::Running) => Some(self.advance_drain(now, shard, old.unwrap_or(fresh), is_pinned)),
                Some(_) => Some(Drain { stage: Stage::Stopping, ..old.unwrap_or(fresh) }),
                None => None,
            };

            let admission = |drain: Option<Drain>| drain.map_or(Admission::All, Drain::admission);
            self.update_admission(shard, admission(old), admission(new));
            self.drains.moves.extend(new.map(|drain| (shard, drain)));
        }
        self.drains.favoured = self.drains.favoured.filter(|shard| self.needs_favour(*shard));
        if self.drains.favoured.is_some() {
            self.drains.delayed_until = now + self.config.handoff_timeout * CATCH_UP_TIMEOUTS;
        }
        if self.drains.favoured != favoured {
            self.outputs.push_back(Output::Favour(self.drains.favoured));
        }
    }

    /// The favour covers the transfer of the state, because the neighbours may block the thread that sends it.
    fn needs_favour(&self, shard: u32) -> bool {
        let has_just_stopped = self.now < self.drains.stopped_at + self.config.longest_pause() / 2;
        match self.drains.moves.get(&shard).map(|drain| drain.stage) {
            Some(Stage::AwaitingTarget) => false,
            Some(Stage::CatchingUp { .. } | Stage::Closed(_)) => true,
            Some(Stage::Stopping) => has_just_stopped,
            None => has_just_stopped && self.states.offers.contains_key(&shard),
        }
    }

    fn advance_drain(&mut self, now: Duration, shard: u32, mut drain: Drain, is_pinned: bool) -> Drain {
        let slot = &self.slots[shard as usize];
        let Some(target) = slot.target.clone() else { return drain };
        let is_serving = slot.run.as_ref().is_some_and(|run| run.serving_since.is_some());
        match (drain.stage, drain.backlog.take()) {
            _ if drain.is_interrupted && self.is_slow(&drain) => self.refuse_move(shard, INTERRUPTED),
            (Stage::AwaitingTarget, _) => {
                if is_serving && self.is_handoff_due(now, shard, &target, false) {
                    drain.stage = Stage::CatchingUp { fewest_tells: usize::MAX };
                    drain.began = now;
                    drain.since = now;
                } else if is_pinned {
                    // The target cannot become ready for a pinned shard.
                    drain.since = now;
                } else if now >= drain.since + self.config.handoff_timeout / 2 {
                    self.refuse_move(shard, "the shard or its target was not ready");
                }
            }
            (Stage::CatchingUp { fewest_tells }, Some(Backlog { tells, .. })) => {
                // Shards catch up one at a time, because they may share a thread.
                let has_backlog = tells > 1;
                if has_backlog && *self.drains.favoured.get_or_insert(shard) != shard {
                    drain.since = now;
                } else if tells < fewest_tells {
                    drain.stage = Stage::CatchingUp { fewest_tells: tells };
                    drain.since = now;
                }

                let is_shrinking = has_backlog && now < drain.since + self.config.longest_pause() / 2;
                if now >= drain.began + self.config.handoff_timeout * CATCH_UP_TIMEOUTS {
                    self.refuse_move(shard, "the shard did not work off its backlog");
                } else if !is_shrinking && self.agreement > Agreement::Pending && self.admit_stop(now, shard, &target) {
                    drain.stage = Stage::Closed(Admission::Messages);
                    drain.since = now;
                }
            }
            (Stage::Closed(_), _) if now >= drain.since + self.config.longest_pause() / 2 => {
                self.refuse_move(shard, "the shard did not finish its requests and messages");
            }
            (Stage::Closed(Admission::Messages), Some(Backlog { has_requests: false, .. })) => {
                drain.stage = Stage::Closed(Admission::Awaited);
            }
            (Stage::Closed(Admission::Awaited), Some(Backlog { has_work: false, .. })) => {
                self.outputs.push_back(Output::Stop(shard, StopReason::Handoff(target)));
                self.set_phase(shard, Phase::Stopping(now));
                self.drains.stopped_at = now;
                drain.stage = Stage::Stopping;
            }
            _ => {}
        }
        drain
    }
}
