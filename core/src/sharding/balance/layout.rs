//! The greedy step that evens out the load.
//!
//! Every node takes this step by itself when the membership changes, so all versions must compute the same results. It
//! uses only integer arithmetic and is pinned by test vectors.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};

use super::fleet::Fleet;
use crate::claims::Load;

/// Shards leave an instance while its load is above this percentage of its limit.
const GOAL_PERCENT: u128 = 105;

/// Loads are shifted before they are divided by a weight, so that large weights keep their precision.
const SHIFT: u32 = 14;

/// A placement and its loads. The fleet must have an instance.
pub(super) struct Layout<'a> {
    fleet: &'a Fleet,
    /// Each shard's instance.
    pub(super) targets: Vec<usize>,
    /// The instances that get no further shards.
    pub(super) avoided: BTreeSet<usize>,
    loads: Vec<u128>,
    fair: FairShare,
}

/// The shards of one instance.
#[derive(Clone, Default)]
struct Burden {
    shards: usize,
    load: u128,
    /// The load that the instance should not exceed.
    limit: u128,
}

impl Burden {
    const fn exceeds(&self, percent: u128) -> bool {
        100 * self.load > percent * self.limit
    }
}

/// The load and the weight that remain once each shard that exceeds any instance's share has an instance to itself.
struct FairShare {
    load: u128,
    weight: u128,
}

impl FairShare {
    fn new(fleet: &Fleet, loads: &[u128]) -> Self {
        let mut fair = Self { load: loads.iter().sum(), weight: fleet.total_weight };
        let mut loads = BinaryHeap::from(loads.to_vec());
        let mut weights: BinaryHeap<u128> = fleet.instances.iter().map(|one| one.weight.into()).collect();
        // The last instance's share is the whole remaining load, so the weight never falls to zero.
        while let Some(load) = loads.pop()
            && let Some(weight) = weights.pop()
            && load > fair.of(weight)
        {
            fair.load -= load;
            fair.weight -= weight;
        }
        fair
    }

    const fn of(&self, weight: u128) -> u128 {
        self.load * weight / self.weight
    }
}

struct Move {
    shard: usize,
    to: usize,
    gain: u128,
}

impl<'a> Layout<'a> {
    pub(super) fn new(fleet: &'a Fleet, targets: Vec<usize>, load_of: impl Fn(u32) -> Load) -> Self {
        let loads: Vec<u128> = (0..targets.len() as u32).map(|shard| load_of(shard).per_minute().into()).collect();
        Self { fair: FairShare::new(fleet, &loads), fleet, targets, avoided: BTreeSet::new(), loads }
    }

    /// Returns `true` if the load of an instance is above this percentage of its limit.
    pub(super) fn exceeds(&self, percent: u128) -> bool {
        self.burdens().iter().any(|burden| burden.exceeds(percent))
    }

    /// Moves up to `budget` shards from overloaded instances to colder ones, and returns their number.
    pub(super) fn even_out(&mut self, budget: usize, may_move: impl Fn(u32) -> bool) -> usize {
        let mut moved = BTreeSet::new();
        while moved.len() < budget
            && let Some(best) = self.best_move(|shard| may_move(shard as u32) && !moved.contains(&shard))
        {
            self.targets[best.shard] = best.to;
            moved.insert(best.shard);
        }
        moved.len()
    }

    fn burdens(&self) -> Vec<Burden> {
        let weights = || self.fleet.instances.iter().map(|one| u128::from(one.weight));
        let top_weight = weights().max();
        let empty = |weight| Burden { limit: self.fair.of(weight), ..Burden::default() };
        let mut burdens: Vec<_> = weights().map(empty).collect();
        for (&instance, &load) in self.targets.iter().zip(&self.loads) {
            let burden = &mut burdens[instance];
            burden.shards += 1;
            burden.load += load;
            // No other instance would be a better place for a shard that exceeds this one's share.
            if Some(self.fleet.weight(instance)) == top_weight {
                burden.limit = burden.limit.max(load);
            }
        }
        burdens
    }

    /// Returns the move with the greatest gain, if any leaves its destination below the present level of its source.
    /// Ties go to the first instance and shard.
    fn best_move(&self, may_move: impl Fn(usize) -> bool) -> Option<Move> {
        let burdens = self.burdens();
        // An instance's load per weight, after it has received `quarters` of further load.
        let level = |instance: usize, quarters: u128| {
            ((4 * burdens[instance].load + quarters) << SHIFT) / self.fleet.weight(instance)
        };

        // The coldest instance may be too small for a shard, so the coldest of the largest is tried too.
        let has_room = |one: usize| burdens[one].shards < self.fleet.capacity(one);
        let open = || (0..burdens.len()).filter(|one| has_room(*one) && !self.avoided.contains(one));
        let coldest = open().min_by_key(|one| level(*one, 0))?;
        let largest = open().min_by_key(|one| (Reverse(self.fleet.weight(*one)), level(*one, 0)))?;

        // A moved shard counts a quarter more, which rules out marginal moves.
        let evaluate = |shard: usize, to: usize| {
            let load = self.loads[shard];
            let gain = load * level(self.targets[shard], 0).saturating_sub(level(to, 5 * load));
            Move { shard, to, gain }
        };
        let is_candidate = |shard: &usize| burdens[self.targets[*shard]].exceeds(GOAL_PERCENT) && may_move(*shard);
        let shards = (0..self.targets.len()).filter(is_candidate);
        let moves = shards.flat_map(|shard| [evaluate(shard, coldest), evaluate(shard, largest)]);
        moves.filter(|one| one.gain > 0).min_by_key(|one| Reverse(one.gain))
    }
}
