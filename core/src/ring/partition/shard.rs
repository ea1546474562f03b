//! A tenant's shard of a partition ring.

use std::sync::Arc;
use std::time::Duration;

use super::ring::{PartitionRing, WRITE, number_of};
use crate::ring::lookup::snapshot::Shard;

/// A subset of a ring's partitions that divides all keys among itself. See [`PartitionRing::shuffle_shard`].
#[derive(Clone, Debug)]
pub struct PartitionShard {
    shard: Shard,
    numbers: Arc<[i32]>,
}

/// The earliest time that a lookback can reach. Earlier timestamps are placeholders for unknown times.
const MIN_LOOKBACK_START: Duration = Duration::from_secs(2);

impl PartitionRing {
    /// Returns a tenant's shard of `size` ACTIVE partitions, or all of them if `size` is 0 or too large. Every reader
    /// computes the same shard, including dskit's `ShuffleShard`.
    #[must_use]
    pub fn shuffle_shard(&self, tenant: &str, size: usize) -> PartitionShard {
        PartitionShard { shard: self.ring.shuffle_shard(tenant, size), numbers: self.numbers.clone() }
    }

    /// Returns the shard with every partition that belonged to it within `lookback` before `now` (since the Unix
    /// epoch), including those that have become INACTIVE. Use it to read data written in that period. Equivalent to
    /// dskit's `ShuffleShardWithLookback`.
    #[must_use]
    pub fn shuffle_shard_with_lookback(
        &self,
        tenant: &str,
        size: usize,
        lookback: Duration,
        now: Duration,
    ) -> PartitionShard {
        let lookback = lookback.min(now.saturating_sub(MIN_LOOKBACK_START));
        let shard = self.ring.shuffle_shard_with_lookback(tenant, size, lookback, now);
        PartitionShard { shard, numbers: self.numbers.clone() }
    }
}

impl PartitionShard {
    /// Returns the partition to write a key to, or `None` if the shard has no ACTIVE partition.
    #[must_use]
    pub fn partition_for_key(&self, key: u32) -> Option<i32> {
        self.shard.owner_number(key, WRITE).map(|one| self.numbers[one as usize])
    }

    /// Returns the partition numbers in order.
    #[must_use]
    pub fn partitions(&self) -> Vec<i32> {
        let mut numbers: Vec<i32> = self.shard.instances().map(number_of).collect();
        numbers.sort_unstable();
        numbers
    }

    /// Returns the number of partitions.
    #[must_use]
    pub fn len(&self) -> usize {
        self.shard.len()
    }

    /// Returns `true` if the shard has no partitions.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.shard.is_empty()
    }
}
