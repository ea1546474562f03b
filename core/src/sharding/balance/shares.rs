//! Derives the figures on load that operators see from a table's status.

use super::is_enough;
use super::planner::TRIGGER_PERCENT;
use crate::sharding::status::{InstanceShards, ShardStatus, ShardingStatus};

/// The division of a table's load among its instances.
#[derive(Clone, Copy, Debug)]
pub struct LoadShares<'a> {
    status: &'a ShardingStatus,
    total_load: u128,
    total_weight: u128,
}

impl<'a> LoadShares<'a> {
    /// Returns `None` if the table has no load, an instance's load is unknown, or no instance accepts shards.
    #[must_use]
    pub fn of(status: &'a ShardingStatus) -> Option<Self> {
        let total_load = status.instances.iter().map(|one| one.load.map(u128::from)).sum::<Option<u128>>()?;
        let total_weight = accepting(status).map(|one| u128::from(one.weight)).sum();
        (total_load > 0 && total_weight > 0).then_some(Self { status, total_load, total_weight })
    }

    /// Returns an instance's part of the whole load, from 0 to 1.
    #[must_use]
    pub fn share(self, instance: &InstanceShards) -> f64 {
        self.part(instance.load)
    }

    /// Returns the highest load of an instance, as a multiple of the share that its weight gives it.
    #[must_use]
    pub fn imbalance(self) -> f64 {
        accepting(self.status).map(|one| self.part(one.load) / self.fair_part(one)).fold(0.0, f64::max)
    }

    /// Returns the shards that alone would overload any instance, if the load is high enough to be balanced.
    #[must_use]
    pub fn oversized(self) -> Vec<&'a ShardStatus> {
        if !is_enough(self.total_load, accepting(self.status).count()) {
            return Vec::new();
        }
        let largest = accepting(self.status).map(|one| self.fair_part(one)).fold(0.0, f64::max);
        let limit = largest * TRIGGER_PERCENT as f64 / 100.0;
        self.status.shards.iter().filter(|shard| self.part(shard.load) > limit).collect()
    }

    fn part(self, load: Option<u64>) -> f64 {
        load.unwrap_or(0) as f64 / self.total_load as f64
    }

    fn fair_part(self, instance: &InstanceShards) -> f64 {
        f64::from(instance.weight) / self.total_weight as f64
    }
}

fn accepting(status: &ShardingStatus) -> impl Iterator<Item = &InstanceShards> {
    status.instances.iter().filter(|one| one.live && one.weight > 0)
}
