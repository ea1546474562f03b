//! A tenant's shard of a partition ring.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::ring::{PartitionRing, WRITE, number_of};
use crate::ring::lookup::reference::SnapshotRef;
use crate::ring::lookup::shuffle::{CachedShard, Request};
use crate::ring::lookup::snapshot::{ShardView, Snapshot};

/// A subset of a ring's partitions that divides all keys among itself. See [`PartitionRing::shuffle_shard`].
#[derive(Clone)]
pub struct PartitionShard {
    source: Source,
    cached: CachedShard,
}

/// Keeps the data of a shard's ring alive.
#[derive(Clone)]
enum Source {
    Ring(SnapshotRef<PartitionRing>),
    /// The snapshot and the partition numbers of a ring that was only borrowed.
    Parts(Arc<Snapshot>, Arc<[i32]>),
}

/// The earliest time that a lookback can reach. Earlier timestamps are placeholders for unknown times.
const MIN_LOOKBACK_START: Duration = Duration::from_secs(2);

impl PartitionRing {
    /// Returns a tenant's shard of `size` ACTIVE partitions, or all of them if `size` is 0 or too large. Every reader
    /// computes the same shard, including dskit's `ShuffleShard`.
    #[must_use]
    pub fn shuffle_shard(&self, tenant: &str, size: usize) -> PartitionShard {
        self.shard(Request::new(tenant, size))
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
        self.shard(lookback_request(tenant, size, lookback, now))
    }

    fn shard(&self, request: Request<'_>) -> PartitionShard {
        let source = Source::Parts(self.ring.clone(), self.numbers.clone());
        PartitionShard { cached: self.ring.cached_shard(request), source }
    }
}

impl SnapshotRef<PartitionRing> {
    /// Like [`PartitionRing::shuffle_shard`], but moves this reference into the shard.
    #[inline]
    #[must_use]
    pub fn into_shard(self, tenant: &str, size: usize) -> PartitionShard {
        PartitionShard { cached: self.ring.cached_shard(Request::new(tenant, size)), source: Source::Ring(self) }
    }

    /// Like [`PartitionRing::shuffle_shard_with_lookback`], but moves this reference into the shard.
    #[must_use]
    pub fn into_shard_with_lookback(
        self,
        tenant: &str,
        size: usize,
        lookback: Duration,
        now: Duration,
    ) -> PartitionShard {
        let cached = self.ring.cached_shard(lookback_request(tenant, size, lookback, now));
        PartitionShard { cached, source: Source::Ring(self) }
    }
}

fn lookback_request(tenant: &str, size: usize, lookback: Duration, now: Duration) -> Request<'_> {
    Request::new(tenant, size).with_lookback(lookback.min(now.saturating_sub(MIN_LOOKBACK_START)), now)
}

impl PartitionShard {
    /// Returns the partition to write a key to, or `None` if the shard has no ACTIVE partition.
    #[must_use]
    #[inline]
    pub fn partition_for_key(&self, key: u32) -> Option<i32> {
        self.view().owner_number(key, WRITE).map(|one| self.parts().1[one as usize])
    }

    /// Returns the partition numbers in order.
    #[must_use]
    pub fn partitions(&self) -> Vec<i32> {
        let mut numbers: Vec<i32> = self.view().instances().map(number_of).collect();
        numbers.sort_unstable();
        numbers
    }

    /// Returns the number of partitions.
    #[must_use]
    pub fn len(&self) -> usize {
        self.view().len()
    }

    /// Returns `true` if the shard has no partitions.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the ring's snapshot, and its partition numbers by instance number.
    #[inline]
    fn parts(&self) -> (&Snapshot, &[i32]) {
        match &self.source {
            Source::Ring(ring) => (&ring.ring, &ring.numbers),
            Source::Parts(snapshot, numbers) => (snapshot, numbers),
        }
    }

    #[inline]
    fn view(&self) -> ShardView<'_> {
        self.parts().0.shard_view(&self.cached)
    }
}

impl fmt::Debug for PartitionShard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.partitions()).finish()
    }
}
