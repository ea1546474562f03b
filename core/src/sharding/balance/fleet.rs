//! The instances that accept shards, and their placement by count.

use crate::claims::Load;
use crate::hash::mix;
use crate::sharding::placement::{hash_name, place};
use crate::sharding::table::Peer;

/// No plan gives an instance more than this multiple of its share of the shards, rounded up.
const MAX_SHARE: u128 = 2;

/// A participant with a positive weight.
#[derive(Clone, Debug)]
pub(in crate::sharding) struct Instance {
    pub(in crate::sharding) peer: Peer,
    pub(in crate::sharding) weight: u32,
}

/// The instances of one view. Elsewhere in this module, an instance is an index into `instances`.
#[derive(Debug, Default)]
pub(in crate::sharding) struct Fleet {
    /// Sorted by id.
    pub(in crate::sharding) instances: Vec<Instance>,
    /// Each shard's instance in the placement by count. Empty if there is no instance.
    pub(in crate::sharding) homes: Vec<usize>,
    pub(super) total_weight: u128,
}

impl Fleet {
    pub(in crate::sharding) fn new(table: &str, shards: u32, instances: Vec<Instance>) -> Self {
        let weights: Vec<_> = instances.iter().map(|one| (&*one.peer.id, one.weight)).collect();
        let homes = place(table, shards, &weights).into_iter().flatten().collect();
        let total_weight = instances.iter().map(|one| u128::from(one.weight)).sum();
        Self { instances, homes, total_weight }
    }

    pub(in crate::sharding) fn find(&self, id: &str) -> Option<usize> {
        self.instances.binary_search_by_key(&id, |one| &*one.peer.id).ok()
    }

    /// Returns the id of a shard's instance in the placement by count.
    pub(in crate::sharding) fn home(&self, shard: usize) -> Option<&str> {
        self.homes.get(shard).map(|instance| &*self.instances[*instance].peer.id)
    }

    pub(super) fn weight(&self, instance: usize) -> u128 {
        self.instances[instance].weight.into()
    }

    /// Returns an instance's load under a placement, as a multiple of the share that its weight gives it.
    pub(in crate::sharding) fn load_ratio(&self, instance: usize, targets: &[usize], loads: &[Load]) -> f64 {
        let placed = targets.iter().zip(loads).filter(|(target, _)| **target == instance);
        let load: f64 = placed.map(|(_, load)| load.per_minute() as f64).sum();
        let total: f64 = loads.iter().map(|load| load.per_minute() as f64).sum();
        load / total * self.total_weight as f64 / self.weight(instance) as f64
    }

    /// Returns the most shards that an instance may get.
    pub(super) fn capacity(&self, instance: usize) -> usize {
        (MAX_SHARE * self.homes.len() as u128 * self.weight(instance)).div_ceil(self.total_weight) as usize
    }

    /// Hashes the ids and weights. A restart of an instance does not change the result.
    pub(super) fn digest(&self) -> u64 {
        self.instances.iter().fold(0, |digest, one| mix(hash_name(digest, &one.peer.id) ^ u64::from(one.weight)))
    }
}
