//! Makes plans, and computes the targets that follow from them. All versions must compute the same targets.

use std::collections::BTreeMap;

use super::fleet::Fleet;
use super::layout::Layout;
use crate::claims::Load;
use crate::claims::plan::{Content, FLEET_BITS, GENERATION_BITS, Plan, TAG_BITS};
use crate::hash::mix;
use crate::sharding::placement::hash_name;

/// The number of generations that are tried, in order to give each instance a tag of its own.
const TAG_ATTEMPTS: usize = 64;

/// In a fleet other than the plan's, at most one in so many shards moves to restore the balance.
const REPAIR_DIVISOR: usize = 8;

impl Plan {
    /// Returns the successor of `previous` that has these targets, or `None` if no generation can express them.
    pub(super) fn after(previous: Option<&Self>, fleet: &Fleet, targets: &[usize], loads: &[Load]) -> Option<Self> {
        let next = previous.map_or(0, |plan| plan.content().generation + 1);
        let has_distinct_tags = |generation: &u32| by_tag(fleet, *generation).len() == fleet.instances.len();
        let generation = (next..1 << GENERATION_BITS).take(TAG_ATTEMPTS).find(has_distinct_tags)?;

        let moved = (0..targets.len()).filter(|shard| targets[*shard] != fleet.homes[*shard]);
        Some(Self::from(Content {
            generation,
            fleet: short_digest(fleet),
            exceptions: moved.map(|shard| (shard as u32, tag(fleet, generation, targets[shard]))).collect(),
            loads: (0..).zip(loads.iter().copied()).filter(|(_, load)| load.per_minute() > 0).collect(),
        }))
    }

    /// Returns the next plan, in which a shard has another target. Returns `None` if that instance has no room for it.
    pub(in crate::sharding) fn redirect(&self, fleet: &Fleet, shard: u32, to: usize) -> Option<Self> {
        let mut targets = self.targets(fleet);
        *targets.get_mut(shard as usize)? = to;
        let loads: Vec<_> = (0..targets.len() as u32).map(|shard| self.load(shard)).collect();
        Self::after(Some(self), fleet, &targets, &loads).filter(|next| next.targets(fleet) == targets)
    }

    fn load(&self, shard: u32) -> Load {
        self.content().loads.get(&shard).copied().unwrap_or_default()
    }

    /// Of two plans, the one with the greater rank counts.
    pub(in crate::sharding) fn rank(&self) -> impl Ord + use<> {
        (self.content().generation, self.hash())
    }

    /// Returns each shard's instance under a plan, or by count if there is none.
    pub(in crate::sharding) fn targets_under(plan: Option<&Self>, fleet: &Fleet) -> Vec<usize> {
        plan.map_or_else(|| fleet.homes.clone(), |plan| plan.targets(fleet))
    }

    /// Applies the exceptions. If the fleet has changed since the plan was made, restores the balance by the plan's
    /// loads.
    fn targets(&self, fleet: &Fleet) -> Vec<usize> {
        let instances = by_tag(fleet, self.content().generation);
        let exception = |shard: u32| instances.get(self.content().exceptions.get(&shard)?);
        let mut targets: Vec<_> =
            (0..).zip(&fleet.homes).map(|(shard, home)| *exception(shard).unwrap_or(home)).collect();
        enforce_capacities(fleet, &mut targets);
        if targets.is_empty() || self.content().fleet == short_digest(fleet) {
            return targets;
        }

        let mut layout = Layout::new(fleet, targets, |shard| self.load(shard));
        layout.even_out(fleet.homes.len().div_ceil(REPAIR_DIVISOR), |_| true);
        layout.targets
    }
}

/// Sends shards home until no instance exceeds its capacity. The placement by count exceeds none.
fn enforce_capacities(fleet: &Fleet, targets: &mut [usize]) {
    let mut room: Vec<_> = (0..fleet.instances.len()).map(|instance| fleet.capacity(instance) as isize).collect();
    for &instance in &*targets {
        room[instance] -= 1;
    }
    while room.iter().any(|room| *room < 0) {
        for (target, &home) in targets.iter_mut().zip(&fleet.homes) {
            if room[*target] < 0 {
                room[*target] += 1;
                room[home] -= 1;
                *target = home;
            }
        }
    }
}

fn short_digest(fleet: &Fleet) -> u32 {
    fleet.digest() as u32 % (1 << FLEET_BITS)
}

/// Shortens an instance's id. Tags differ between generations, so the planner can avoid a collision.
fn tag(fleet: &Fleet, generation: u32, instance: usize) -> u32 {
    hash_name(mix(generation.into()), &fleet.instances[instance].peer.id) as u32 % (1 << TAG_BITS)
}

/// Maps tags to instances. If a later instance happens to share a tag, the greater id gets it.
fn by_tag(fleet: &Fleet, generation: u32) -> BTreeMap<u32, usize> {
    (0..fleet.instances.len()).map(|instance| (tag(fleet, generation, instance), instance)).collect()
}
