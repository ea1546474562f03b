//! Spreads plans and pauses among the participants, sets the shards' targets, and runs the planner when that is safe.
//!
//! Each participant remembers the best plan that it has seen, but only the first few publish it. If no live claim has
//! it, every participant that remembers it publishes it again.

use std::sync::Arc;
use std::time::Duration;

use super::handoff::Slot;
use super::{Output, ShardMachine, Stage};
use crate::claims::plan::Plan;
use crate::claims::{BalanceNotes, Claim, Load, PauseStamp};
use crate::sharding::balance::{BALANCE_ROUND, Fleet, MIN_LOAD, Planner, is_enough};
use crate::sharding::participants::{Agreement, Member};
use crate::sharding::status::BalancingStatus;

/// The number of participants that publish the plan.
const CARRIERS: usize = 3;

#[derive(Debug)]
pub(super) struct Balancer {
    planner: Planner,
    plan: Option<Arc<Plan>>,
    /// The current view's plan.
    applied: Option<Arc<Plan>>,
    carries_plan: bool,
    pause: PauseStamp,
    /// The current view's fleet.
    fleet: Fleet,
    /// The current view's digest without the plan.
    members: Option<u64>,
    /// Whether the current view differs from the previous one only in its plan.
    pub(super) is_replanned: bool,
}

impl Balancer {
    pub(super) fn new(round: Option<Duration>) -> Self {
        Self {
            planner: Planner::new(round.unwrap_or(BALANCE_ROUND)),
            plan: None,
            applied: None,
            carries_plan: false,
            pause: PauseStamp::default(),
            fleet: Fleet::default(),
            members: None,
            is_replanned: false,
        }
    }

    fn publish(&mut self, plan: Plan) {
        self.plan = Some(Arc::new(plan));
        self.carries_plan = true;
    }

    /// Describes the moves from the current plan to the next.
    fn explain(&self, next: &Plan, loads: &[Load]) -> Vec<Output> {
        let before = Plan::targets_under(self.plan.as_deref(), &self.fleet);
        let after = Plan::targets_under(Some(next), &self.fleet);
        let describe = |shard: usize| Output::Planned {
            shard: shard as u32,
            from: self.fleet.instances[before[shard]].peer.clone(),
            to: self.fleet.instances[after[shard]].peer.clone(),
            reason: format!(
                "the owner has {:.2} times its share of the load, and the target {:.2}; \
                 the shard's load is {} a minute",
                self.fleet.load_ratio(before[shard], &before, loads),
                self.fleet.load_ratio(after[shard], &before, loads),
                loads[shard].per_minute(),
            ),
        };
        (0..before.len()).filter(|shard| before[*shard] != after[*shard]).map(describe).collect()
    }
}

impl ShardMachine {
    const fn balances(&self) -> bool {
        self.takes_part() && self.config.balance_round.is_some()
    }

    /// Returns a live participant that has balancing switched off. It may be this node.
    pub(super) fn participant_without_balancing(&self) -> Option<&str> {
        if self.takes_part() && !self.balances() {
            return Some(&self.config.own.id);
        }
        self.participants.live().find(|member| !member.claim.notes.balance.enabled).map(|member| &*member.peer.id)
    }

    pub(super) fn plan_in_force(&self) -> Option<&Arc<Plan>> {
        self.balancer.plan.as_ref().filter(|_| self.participant_without_balancing().is_none())
    }

    #[cfg(test)]
    pub(in crate::sharding) fn plan_generation(&self) -> Option<u32> {
        Some(self.plan_in_force()?.content().generation)
    }

    /// Takes the best plan and the latest pause from the claims. A node that cannot publish them remembers neither.
    pub(super) fn adopt_plan(&mut self) {
        let balances = self.balances();
        let balancer = &mut self.balancer;
        if !balances {
            balancer.plan = None;
            balancer.pause = PauseStamp::default();
        }
        // The claims of ended processes count too, so that a pause can outlast a stop of all participants.
        let pauses = self.participants.members.values().map(|member| member.claim.notes.balance.pause);
        balancer.pause = pauses.fold(balancer.pause, PauseStamp::max);
        let published = self.participants.live().filter_map(|member| member.claim.notes.balance.plan.as_ref());
        balancer.plan = published.chain(&balancer.plan).max_by_key(|plan| plan.rank()).cloned();

        let Some(plan) = &balancer.plan else { return };
        let is_earlier = |member: &Member| member.peer.id < self.config.own.id;
        let is_carrier =
            |member: &&Member| member.claim.notes.balance.plan.as_ref().is_some_and(|one| one.hash() == plan.hash());
        // If several nodes have published a missing plan again, only the one with the smallest id keeps doing so.
        let is_needed = match self.participants.live().find(is_carrier) {
            Some(carrier) => balancer.carries_plan && !is_earlier(carrier),
            None => true,
        };
        balancer.carries_plan = is_needed || !self.participants.live().nth(CARRIERS - 1).is_some_and(is_earlier);
    }

    /// Sets each shard's target under a new view. `members` is the view's digest without the plan.
    pub(super) fn set_targets(&mut self, now: Duration, members: u64, fleet: Fleet) {
        let plan = self.plan_in_force().cloned();
        let targets = Plan::targets_under(plan.as_deref(), &fleet);
        let previous = std::mem::replace(&mut self.balancer.applied, plan.clone());
        self.balancer.is_replanned = self.balancer.members.replace(members) == Some(members);
        if !self.balancer.is_replanned {
            self.balancer.planner.record_new_members(now);
            self.interrupt_moves(now);
            if previous.is_some() {
                self.keep_extra_moves_optional(&fleet);
            }
        }

        // The plan and the members can change in one step. The moves that the plan causes are optional.
        let follows_plan = self.balancer.is_replanned || previous.is_some() || self.stage == Stage::Active;
        if follows_plan && plan.is_some() && plan != previous {
            let before = Plan::targets_under(previous.as_deref(), &fleet);
            for shard in (0..targets.len()).filter(|shard| before[*shard] != targets[*shard]) {
                self.record_move(now, shard as u32, &fleet.instances[before[shard]].peer.id);
            }
        }

        for (shard, slot) in self.slots.iter_mut().enumerate() {
            slot.target = targets.get(shard).map(|instance| fleet.instances[*instance].peer.clone());
            slot.moved_for_load = targets.get(shard) != fleet.homes.get(shard);
            slot.giver.take_if(|id| plan.is_none() || fleet.find(id).is_none_or(|giver| giver == targets[shard]));
            slot.fallback.take_if(|_| !self.balancer.is_replanned);
        }
        self.balancer.fleet = fleet;
    }

    /// Names the current targets as givers, except where the placement by count moves the shard in the new `fleet` too.
    /// Those moves keep their deadlines, unless balancing has delayed this node's tells.
    fn keep_extra_moves_optional(&mut self, fleet: &Fleet) {
        let has_delayed_tells = self.drains.has_delayed_tells(self.now);
        for (shard, slot) in self.slots.iter_mut().enumerate() {
            let keeps_home = self.balancer.fleet.home(shard) == fleet.home(shard);
            if let Some(target) =
                slot.target.as_ref().filter(|_| keeps_home || (has_delayed_tells && slot.run.is_some()))
            {
                slot.giver.get_or_insert_with(|| target.id.clone());
            }
        }
    }

    /// Records that a new plan takes a shard away from the target `from`.
    fn record_move(&mut self, now: Duration, shard: u32, from: &Arc<str>) {
        let slot = &mut self.slots[shard as usize];
        let planner = &mut self.balancer.planner;
        // The planner moves no resting shard, so such a move undoes an earlier one.
        if planner.is_resting(now, shard) {
            let notes = self.participants.members.get(from).map(|member| &member.claim.notes);
            let has_failed = notes.is_some_and(|notes| notes.unclean.contains(&shard));
            let has_started = slot.giver.is_none() || self.loans.was_returned(shard);
            if has_started || has_failed {
                planner.avoid(now, from.clone());
            }
        } else {
            slot.fallback = Some(from.clone()).filter(|from| *from != self.config.own.id);
        }
        planner.record_move(now, shard);
        slot.giver.get_or_insert_with(|| from.clone());
    }

    /// Returns the next plan, in which a shard has the target `to`, or `None` if no plan can have that.
    pub(super) fn plan_with_target(&self, shard: u32, to: &str) -> Option<Plan> {
        let fleet = &self.balancer.fleet;
        self.plan_in_force()?.redirect(fleet, shard, fleet.find(to)?)
    }

    /// Makes a plan that sends a shard back to an instance, and applies it. Returns `false` if no plan can do that.
    pub(super) fn call_off(&mut self, now: Duration, shard: u32, to: &str, reason: &'static str) -> bool {
        let Some(plan) = self.plan_with_target(shard, to) else { return false };
        self.balancer.publish(plan);
        self.outputs.push_back(Output::CalledOff(shard, reason));
        self.place_shards(now);
        true
    }

    /// Runs a round of the planner, if this node is the first participant. A new plan takes effect in the next step.
    pub(super) fn plan_moves(&mut self, now: Duration) {
        if !(self.balances() && self.balancer.planner.is_due(now) && self.participants.is_first(&self.config.own.id)) {
            return;
        }
        if self.balancer.pause.is_paused() || self.balancing_blocker().is_some() {
            return self.balancer.planner.skip_round(now);
        }

        // A shard that does not run causes no load, and so stays where it is.
        let loads: Vec<Load> =
            self.slots.iter().map(|slot| self.owner(slot).and(slot.load).unwrap_or_default()).collect();
        let balancer = &mut self.balancer;
        if let Some(plan) = balancer.planner.run_round(now, &balancer.fleet, balancer.plan.as_deref(), &loads) {
            self.outputs.extend(balancer.explain(&plan, &loads));
            balancer.publish(plan);
        }
    }

    /// Returns `true` if a shard has failed on its target, which will start it again.
    fn awaits_retry(&self, shard: u32, slot: &Slot) -> bool {
        let target = slot.target.as_ref().and_then(|target| self.participants.members.get(&target.id));
        self.owner(slot).is_none() && target.is_some_and(|target| target.claim.notes.unclean.contains(&shard))
    }

    /// Returns the reason why no plan may be made now, other than a pause.
    fn balancing_blocker(&self) -> Option<String> {
        if let Some(id) = self.participant_without_balancing() {
            return Some(format!("instance {id} does not have balance_by_load, so shards are placed by count"));
        }
        let mut claims =
            self.participants.live().map(|member| &member.claim).chain(self.echo().filter(|own| !own.left));
        if claims.any(|claim| claim.notes.port.blocked || !claim.notes.port.unreached.is_empty()) {
            return Some("a message port is unreachable, so a move could lose its state".to_owned());
        }
        if self.balancer.planner.has_new_members(self.now) {
            return Some("the participants have changed in the last two minutes".to_owned());
        }
        if self.minority || (self.takes_part() && self.agreement != Agreement::Full) {
            return Some("not all participants have agreed on the placement".to_owned());
        }
        // The pin of a slow move hides its target.
        let is_moving = |slot: &Slot| self.is_misplaced(slot) || self.is_pinned_by_peer(slot);
        if (0..).zip(&self.slots).any(|(shard, slot)| is_moving(slot) && !self.awaits_retry(shard, slot)) {
            return Some("shards are moving".to_owned());
        }
        let load = self.slots.iter().filter_map(|slot| slot.load).map(|load| u128::from(load.per_minute())).sum();
        let is_idle = !is_enough(load, self.balancer.fleet.instances.len());
        is_idle.then(|| format!("the mean load of an instance is below {MIN_LOAD} a minute"))
    }

    pub(super) fn balance_notes(&self) -> BalanceNotes {
        if self.config.balance_round.is_none() {
            return BalanceNotes::default();
        }
        let plan = self.balancer.plan.clone().filter(|_| self.balancer.carries_plan && self.takes_part());
        BalanceNotes { enabled: true, pause: self.balancer.pause, plan }
    }

    /// Returns the known loads of the shards that run on this node.
    pub(super) fn own_loads(&self) -> impl Iterator<Item = (u32, Load)> {
        let running = (0..).zip(&self.slots).filter(|(_, slot)| slot.run.is_some() && self.balances());
        running.filter_map(|(shard, slot)| Some((shard, slot.load?)))
    }

    /// Returns the state of balancing, or `None` if no participant has it switched on.
    #[must_use]
    pub fn balancing_status(&self) -> Option<BalancingStatus> {
        let is_enabled = self.balances() || self.participants.live().any(|member| member.claim.notes.balance.enabled);
        is_enabled
            .then(|| BalancingStatus { paused: self.balancer.pause.is_paused(), blocked_by: self.balancing_blocker() })
    }

    /// Pauses or resumes balancing on all participants, from the next step on.
    ///
    /// # Errors
    /// Returns the reason if this node does not take part in balancing.
    pub fn set_balancing_paused(&mut self, unix_time: Duration, paused: bool) -> Result<(), String> {
        if matches!(self.stage, Stage::Settling(_)) {
            return Err("this node is still joining the table; try again in a few seconds".to_owned());
        }
        if !self.balances() || self.stage != Stage::Active {
            return Err("this node does not run the table's shards with balance_by_load; use one that does".to_owned());
        }
        self.balancer.pause = self.balancer.pause.next(unix_time, paused);
        Ok(())
    }

    /// Returns whether balancing is paused, or `None` until all live participants that balance have published that.
    #[must_use]
    pub fn agreed_pause(&self) -> Option<bool> {
        let agrees = |claim: &Claim| !claim.notes.balance.enabled || claim.notes.balance.pause == self.balancer.pause;
        let is_agreed = self.echo().is_some_and(agrees) && self.participants.live().all(|member| agrees(&member.claim));
        (is_agreed && !self.minority).then_some(self.balancer.pause.is_paused())
    }
}
