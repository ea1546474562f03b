//! Decides when shards move for load, and how many.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::fleet::Fleet;
use super::layout::Layout;
use crate::claims::Load;
use crate::claims::plan::Plan;

/// Shards move once an instance has been above this percentage of its limit in [`TRIGGER_ROUNDS`] successive rounds.
pub(super) const TRIGGER_PERCENT: u128 = 110;
const TRIGGER_ROUNDS: u32 = 2;

/// The percentage of the shards that may move in one round, rounded up.
const BUDGET_PERCENT: usize = 2;

/// The rounds without a plan after a change of the membership.
const QUIET_ROUNDS: u32 = 2;

/// The rounds for which a moved shard stays on its new instance, and for which an instance that could not take a
/// shard gets none.
const REST_ROUNDS: u32 = 10;

/// The timers of planning. Every participant keeps them, so that a new planner continues its predecessor's.
#[derive(Debug)]
pub(in crate::sharding) struct Planner {
    round: Duration,
    quiet_until: Duration,
    next_round: Duration,
    overloaded_rounds: u32,
    /// Whether the last round used up its budget. The next one then continues even below the trigger.
    is_unfinished: bool,
    rests_until: BTreeMap<u32, Duration>,
    avoided_until: BTreeMap<Arc<str>, Duration>,
}

impl Planner {
    pub(in crate::sharding) const fn new(round: Duration) -> Self {
        Self {
            round,
            quiet_until: Duration::ZERO,
            next_round: Duration::ZERO,
            overloaded_rounds: 0,
            is_unfinished: false,
            rests_until: BTreeMap::new(),
            avoided_until: BTreeMap::new(),
        }
    }

    pub(in crate::sharding) fn record_new_members(&mut self, now: Duration) {
        self.quiet_until = now + self.round * QUIET_ROUNDS;
        self.skip_round(now);
    }

    pub(in crate::sharding) fn record_move(&mut self, now: Duration, shard: u32) {
        self.rests_until.insert(shard, now + self.round * REST_ROUNDS);
    }

    pub(in crate::sharding) fn is_resting(&self, now: Duration, shard: u32) -> bool {
        self.rests_until.get(&shard).is_some_and(|until| now < *until)
    }

    /// Avoids an instance as a target for `REST_ROUNDS` rounds, because a move to it failed.
    pub(in crate::sharding) fn avoid(&mut self, now: Duration, id: Arc<str>) {
        self.avoided_until.retain(|_, until| now < *until);
        self.avoided_until.insert(id, now + self.round * REST_ROUNDS);
    }

    pub(in crate::sharding) fn has_new_members(&self, now: Duration) -> bool {
        now < self.quiet_until
    }

    pub(in crate::sharding) fn is_due(&self, now: Duration) -> bool {
        now >= self.next_round && !self.has_new_members(now)
    }

    /// Lets a round pass without a decision. An overload must then be seen again.
    pub(in crate::sharding) fn skip_round(&mut self, now: Duration) {
        self.next_round = now + self.round;
        self.overloaded_rounds = 0;
        self.is_unfinished = false;
    }

    /// Evaluates each shard's load under the `current` plan. Returns a new plan if shards should move.
    pub(in crate::sharding) fn run_round(
        &mut self,
        now: Duration,
        fleet: &Fleet,
        current: Option<&Plan>,
        loads: &[Load],
    ) -> Option<Plan> {
        self.next_round = now + self.round;
        if fleet.instances.is_empty() {
            return None;
        }

        let mut layout = Layout::new(fleet, Plan::targets_under(current, fleet), |shard| loads[shard as usize]);
        let is_overloaded = self.is_unfinished || layout.exceeds(TRIGGER_PERCENT);
        self.overloaded_rounds = if is_overloaded { self.overloaded_rounds.saturating_add(1) } else { 0 };
        if self.overloaded_rounds < TRIGGER_ROUNDS {
            return None;
        }

        let avoided = self.avoided_until.iter().filter(|(_, until)| now < **until);
        layout.avoided.extend(avoided.filter_map(|(id, _)| fleet.find(id)));
        let budget = (BUDGET_PERCENT * loads.len()).div_ceil(100);
        let moved = layout.even_out(budget, |shard| !self.is_resting(now, shard));
        self.is_unfinished = moved == budget;
        if moved == 0 {
            return None;
        }
        Plan::after(current, fleet, &layout.targets, loads)
    }
}
