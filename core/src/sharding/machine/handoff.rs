//! Decides when each shard starts, stops and is cancelled on this node.

use std::sync::Arc;
use std::time::Duration;

use super::standby::FailedLoads;
use super::{Origin, Output, ShardMachine, Stage, StopReason};
use crate::claims::{Held, Load, View};
use crate::sharding::leases::{Goal, LeaseEvent, Tenure};
use crate::sharding::participants::Agreement;
use crate::sharding::rules::Rule;
use crate::sharding::table::Peer;

/// The delay before a shard that ended by itself starts again.
pub(super) const RESTART_DELAY: Duration = Duration::from_secs(1);

/// This node's knowledge of one shard.
#[derive(Debug, Default)]
pub(super) struct Slot {
    pub(super) target: Option<Peer>,
    /// Whether the target differs from the one in the placement by count.
    pub(super) moved_for_load: bool,
    /// The instance that the shard is leaving in an [optional](super::optional) move.
    pub(super) giver: Option<Arc<str>>,
    /// The instance to which the shard returns if it fails to load after such a move.
    pub(super) fallback: Option<Arc<str>>,
    /// The latest load that an owner has measured, if the table is balanced.
    pub(super) load: Option<Load>,
    /// The live peer with the latest claim to the shard.
    pub(super) holder: Option<Peer>,
    pub(super) run: Option<Run>,
    /// The latest known owner and its incarnation.
    pub(super) last: Option<(Peer, u64)>,
    /// The highest known number of moves.
    pub(super) moves: u64,
    /// The latest known epoch.
    pub(super) epoch: u64,
    /// Whether the last run was on this node and ended without an orderly stop.
    pub(super) unclean: bool,
    /// Whether this node has been without a usable lease since it last started the shard.
    pub(super) needs_proof: bool,
    /// Since when this node has been waiting to start or to stop the shard.
    pub(super) waiting_since: Option<Duration>,
    /// The last time at which the shard was running on any node. Time spent loading does not count, and neither does a
    /// run on this node that failed soon after starting.
    pub(super) served_at: Duration,
    pub(super) restart_at: Duration,
    pub(super) failed: Option<Box<FailedLoads>>,
}

/// A shard's task on this node.
#[derive(Debug)]
pub(super) struct Run {
    pub(super) held: Held,
    pub(super) phase: Phase,
    pub(super) began: Duration,
    /// When the task began to accept requests.
    pub(super) serving_since: Option<Duration>,
    pub(super) tenure: Option<Tenure>,
    /// Whether an isolated node has run the shard at the same time.
    pub(super) must_reload: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Running,
    Stopping(Duration),
    Cancelled(Duration),
    /// The task was cancelled but has not ended, which means that it is blocking its thread.
    Stuck,
}

impl Slot {
    /// Returns `true` if the shard runs here and has not been cancelled.
    pub(super) fn is_held(&self) -> bool {
        self.run.as_ref().is_some_and(|run| matches!(run.phase, Phase::Running | Phase::Stopping(_)))
    }
}

impl ShardMachine {
    pub(super) fn lose(&mut self, now: Duration, shard: u32) {
        if self.slots[shard as usize].run.as_ref().is_some_and(|run| run.phase == Phase::Running) {
            self.outputs.push_back(Output::Stop(shard, StopReason::Lost));
        }
        self.set_phase(shard, Phase::Cancelled(now));
    }

    pub(super) fn on_stopped(&mut self, now: Duration, shard: u32, clean: bool) {
        // The task may have stopped because it noticed the lease's expiry before this state machine did.
        if self.leases.is_some() && now >= self.lease_until {
            self.enforce_lease(now);
        }
        let Some(slot) = self.slots.get_mut(shard as usize) else { return };
        let Some(run) = slot.run.take() else { return };
        let is_last = slot.last.as_ref().is_some_and(|(_, incarnation)| *incarnation == self.config.incarnation);
        slot.unclean = is_last && !(clean && matches!(run.phase, Phase::Running | Phase::Stopping(_)));
        slot.waiting_since = None;
        if run.phase == Phase::Running {
            slot.restart_at = slot.restart_at.max(now + RESTART_DELAY);
        }
        self.counters.stopped += 1;
    }

    /// Returns `true` if the shard should run on this node.
    pub(super) fn is_target(&self, shard: u32) -> bool {
        let target = self.slots[shard as usize].target.as_ref();
        target.is_some_and(|target| target.id == self.config.own.id) || self.reclaims.is_due(shard)
    }

    /// Stops and cancels shards, and starts those that need no lease. Returns the shards that need one.
    pub(super) fn move_shards(&mut self, now: Duration) -> Vec<u32> {
        let timeout = self.config.handoff_timeout;
        let may_start_shards = self.may_start_shards();
        let mut wanted = Vec::new();
        for shard in 0..self.config.shards {
            let is_target = self.is_target(shard);
            let may_keep = self.may_keep(&self.slots[shard as usize]);
            // A stop cannot be called off, so even an optional move must end a shard that is stuck in it.
            let stop_time = timeout / 2 + if may_keep { self.config.stuck.after } else { Duration::ZERO };
            let slot = &mut self.slots[shard as usize];
            let serving_since = slot.run.as_ref().and_then(|run| run.serving_since);
            let is_served = serving_since.is_some_and(|since| now >= since + RESTART_DELAY) || slot.holder.is_some();
            if is_served || self.stage != Stage::Active {
                slot.served_at = now;
            }
            if !is_target && slot.holder.is_some() {
                slot.failed = None;
            }
            let is_waiting = is_target != slot.run.is_some() && self.stage == Stage::Active;
            slot.waiting_since = is_waiting.then(|| slot.waiting_since.unwrap_or(now));
            // A holder with another view is not refusing to release the shard. Only its silence uses up the timeout.
            if is_waiting
                && is_target
                && let Some(holder) = slot.holder.as_ref().and_then(|holder| self.participants.members.get(&holder.id))
                && holder.claim.view != self.view
            {
                slot.waiting_since = slot.waiting_since.max(Some(holder.changed_at));
            }
            // A better balance does not justify a second owner beside a silent one.
            let is_for_load = self.balancer.is_replanned || slot.giver.is_some();
            if is_waiting && is_target && is_for_load && self.rules.has(Rule::NoTakeoverForLoad) {
                slot.waiting_since = Some(now);
            }
            let overdue = slot.waiting_since.is_some_and(|since| now >= since + timeout);
            let is_free = slot.holder.is_none();
            let may_start = is_waiting && now >= slot.restart_at;
            match slot.run.as_ref().map(|run| run.phase) {
                None if !may_start || !may_start_shards || self.awaits_lender(shard) => {}
                None if self.leases.is_some() => wanted.extend(is_free.then_some(shard)),
                None if self.awaits_owner(shard) => {}
                None => {
                    let is_agreed = self.agreement > Agreement::Pending || !self.rules.has(Rule::Agreement);
                    if is_agreed && (is_free || overdue || !self.rules.has(Rule::AwaitRelease)) {
                        self.start(shard, 0, None);
                    }
                }
                Some(Phase::Running) if !is_target && !may_keep => {
                    if let Some(reason) = self.stop_reason(now, shard, overdue) {
                        self.outputs.push_back(Output::Stop(shard, reason));
                        self.set_phase(shard, Phase::Stopping(now));
                    }
                }
                Some(Phase::Stopping(since)) if now >= since + stop_time => {
                    self.set_phase(shard, Phase::Cancelled(now));
                }
                Some(Phase::Cancelled(since)) if now >= since + timeout / 10 => self.give_up(now, shard),
                Some(_) => {}
            }
        }
        wanted
    }

    /// Returns the reason to stop a running shard whose target is not this node, or `None` to keep it for now.
    fn stop_reason(&mut self, now: Duration, shard: u32, overdue: bool) -> Option<StopReason> {
        if self.minority && self.config.stop_in_minority {
            return Some(StopReason::Minority);
        }
        let slot = &self.slots[shard as usize];
        let must_leave = self.leaving_since.is_some_and(|since| now >= since + self.config.agreement_timeout());
        let Some(target) = slot.target.clone() else {
            let is_last = self.leaving_since.is_some() && !self.expects_successor();
            return (must_leave || is_last).then_some(StopReason::Shutdown);
        };
        let is_due = self.is_handoff_due(now, shard, &target, overdue);
        let may_stop = if is_due { self.admit_stop(now, shard, &target) } else { must_leave };
        may_stop.then_some(StopReason::Handoff(target))
    }

    /// Returns `true` if the target can start the shard. Stopping earlier would only leave the shard without an owner
    /// for longer.
    pub(super) fn is_handoff_due(&mut self, now: Duration, shard: u32, target: &Peer, overdue: bool) -> bool {
        let slot = &self.slots[shard as usize];
        let target_agrees =
            self.participants.members.get(&target.id).map(|member| &member.claim).is_some_and(|claim| {
                match self.is_pairwise() {
                    true => claim.ready && View::same_members(claim.view, self.view),
                    false => claim.view == self.view && (claim.ready || overdue),
                }
            });
        // If a peer still claims the shard, keep this node's claim until that peer has seen it. Otherwise the peer
        // would keep running the shard with outdated state.
        let is_sole_owner = slot.holder.is_none() || overdue;
        self.agreement > Agreement::Pending
            && target_agrees
            && is_sole_owner
            && !self.awaits_probes()
            && (self.leases.is_none() || self.has_turn(now, target))
    }

    /// Handles a task that ignores its cancellation. With leases, abandons the session, so that other nodes can take
    /// the shard only after a whole lease has passed.
    fn give_up(&mut self, now: Duration, shard: u32) {
        self.set_phase(shard, Phase::Stuck);
        if let Some(leases) = self.leases.as_mut().filter(|leases| leases.owns(shard)) {
            leases.abandon();
            self.enforce_lease(now);
        }
    }

    pub(super) fn set_phase(&mut self, shard: u32, phase: Phase) {
        let slot = &mut self.slots[shard as usize];
        let Some(run) = &mut slot.run else { return };
        run.phase = phase;
        if matches!(phase, Phase::Cancelled(_)) {
            slot.unclean = true;
            self.counters.cancelled += 1;
            self.outputs.push_back(Output::Cancel(shard));
        }
    }

    /// Starts the shards that the store has granted, and records the sessions that this node has revoked.
    pub(super) fn handle_lease_events(&mut self, now: Duration) {
        let Some(leases) = &mut self.leases else { return };
        let valid = leases.valid_tenure(now);
        for event in std::mem::take(&mut leases.events) {
            match event {
                LeaseEvent::Granted { shard, epoch, own_since, tenure } => {
                    let slot = &self.slots[shard as usize];
                    if self.is_target(shard) && slot.run.is_none() && valid == Some(tenure) && !self.is_lease_ending() {
                        self.check_resumption(shard, own_since);
                        self.start(shard, epoch, valid);
                    }
                }
                LeaseEvent::Revoked(session) => _ = self.participants.revoked.insert(session),
                LeaseEvent::Ordered(number, result) => self.outputs.push_back(Output::Ordered(number, result)),
            }
        }
    }

    pub(super) fn step_leases(&mut self, now: Duration, wanted: Vec<u32>) {
        let (Some(leases), Some(lease)) = (&self.leases, self.config.lease) else { return };
        if self.stage == Stage::Left {
            return;
        }
        let is_kept = |run: &Run| run.phase == Phase::Running || self.rules.has(Rule::StopBeforeRelease);
        let runs = self.slots.iter().filter_map(|slot| slot.run.as_ref());
        let mut goal = Goal {
            deferred: wanted.iter().copied().filter(|shard| self.is_state_out_of_reach(*shard)).collect(),
            acquire: wanted.into_iter().collect(),
            keep: runs.filter(|run| is_kept(run)).map(|run| run.held.shard).collect(),
            live: self.participants.live().filter_map(|member| member.claim.session).map(|one| (one.id, one)).collect(),
            renew: self.stage != Stage::Waiting && now <= self.alive_at + lease / 3,
            // Reclaiming a shard needs the session.
            close: self.leaving_since.is_some() && !self.has_undelivered_state(),
            ..self.store_goal(leases)
        };
        goal.keep.extend(&self.suspension.shards);
        if self.stage == Stage::Active {
            goal.neighbours = self.participants.sessions_to_watch(&self.config.own.id);
        }
        let Some(leases) = &mut self.leases else { return };
        let before = leases.session();
        leases.step(now, &goal);
        self.outputs.extend(leases.requests.drain(..).map(Output::Store));
        if leases.session() != before {
            self.enforce_lease(now);
        }
    }

    fn start(&mut self, shard: u32, epoch: u64, tenure: Option<Tenure>) {
        let origin = self.origin(shard);
        self.borrow_state(shard, &origin);
        let slot = &mut self.slots[shard as usize];
        let own = &self.config.own;
        if let Some((previous, _)) = slot.last.as_ref().filter(|(previous, _)| previous.id != own.id) {
            slot.moves = slot.moves.saturating_add(1);
            self.urgent_for.insert(Arc::clone(&previous.id));
        }
        slot.run = Some(Run {
            held: Held { shard, moves: slot.moves, epoch },
            phase: Phase::Running,
            began: self.now,
            serving_since: None,
            tenure,
            must_reload: false,
        });
        slot.last = Some((own.clone(), self.config.incarnation));
        slot.giver = None;
        slot.epoch = epoch;
        slot.unclean = false;
        slot.waiting_since = None;
        self.reclaims.record_start(shard);
        self.counters.started += 1;
        self.counters.takeovers += u64::from(matches!(origin, Origin::Failed(_) | Origin::TimedOut(_)));
        self.outputs.push_back(Output::Start { shard, epoch, origin });
    }

    fn origin(&self, shard: u32) -> Origin {
        let slot = &self.slots[shard as usize];
        if let Some(holder) = &slot.holder {
            return if self.leases.is_some() {
                Origin::Failed(holder.clone())
            } else {
                Origin::TimedOut(holder.clone())
            };
        }
        let Some((peer, incarnation)) = &slot.last else { return Origin::Unknown };
        let is_released = if *incarnation == self.config.incarnation {
            !slot.unclean
        } else {
            self.participants.members.get(&peer.id).map(|member| &member.claim).is_some_and(|claim| {
                claim.incarnation == *incarnation
                    && claim.held.binary_search_by_key(&shard, |held| held.shard).is_err()
                    && !claim.notes.unclean.contains(&shard)
            })
        };
        if is_released { Origin::Released(peer.clone()) } else { Origin::Failed(peer.clone()) }
    }
}
