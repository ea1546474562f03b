//! The partitions that one tenant uses.

use std::sync::Arc;
use std::time::Duration;

use super::ring::{PartitionRing, WRITE, number_of};
use crate::ring::snapshot::Shard;

/// Some partitions of a ring, and the keys shared out among them alone: see [`PartitionRing::shuffle_shard`].
#[derive(Clone, Debug)]
pub struct PartitionShard {
    shard: Shard,
    numbers: Arc<[i32]>,
}

/// No shard looks back further than to 1970: what is dated before is not known.
const EARLIEST: Duration = Duration::from_secs(2);

impl PartitionRing {
    /// The partitions of a tenant: so many of those that are ACTIVE; 0, or more than there are: all of them. Every
    /// reader chooses the same, dskit's included (`ShuffleShard`).
    #[must_use]
    pub fn shuffle_shard(&self, tenant: &str, size: usize) -> PartitionShard {
        PartitionShard { shard: self.ring.shuffle_shard(tenant, size), numbers: self.numbers.clone() }
    }

    /// The same with all partitions that were among them within the `lookback` before `now` (since the Unix epoch), and
    /// are INACTIVE by now or became ACTIVE since: to read what was written meanwhile. dskit's
    /// `ShuffleShardWithLookback`.
    #[must_use]
    pub fn shuffle_shard_with_lookback(
        &self,
        tenant: &str,
        size: usize,
        lookback: Duration,
        now: Duration,
    ) -> PartitionShard {
        let lookback = lookback.min(now.saturating_sub(EARLIEST));
        let shard = self.ring.shuffle_shard_with_lookback(tenant, size, lookback, now);
        PartitionShard { shard, numbers: self.numbers.clone() }
    }
}

impl PartitionShard {
    /// The partition that a key of the tenant is written to; `None` when none of them is ACTIVE.
    #[must_use]
    pub fn partition_for_key(&self, key: u32) -> Option<i32> {
        self.shard.owner_number(key, WRITE).map(|one| self.numbers[one as usize])
    }

    /// The numbers of the partitions, in order.
    #[must_use]
    pub fn partitions(&self) -> Vec<i32> {
        let mut numbers: Vec<i32> = self.shard.instances().map(number_of).collect();
        numbers.sort_unstable();
        numbers
    }

    /// How many partitions.
    #[must_use]
    pub fn len(&self) -> usize {
        self.shard.len()
    }

    /// Whether there is none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.shard.is_empty()
    }
}
