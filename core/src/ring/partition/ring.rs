//! An immutable partition ring for lookups.
//!
//! Each partition is modelled as an always-healthy instance in a [`Snapshot`] with a replication factor of 1. This
//! reuses the fast lookups and shards of instance rings.
//!
//! Source: dskit de1ec7541c44, ring/partition_ring.go, `ActivePartitionForKey`, `shuffleShard`.

use std::sync::Arc;
use std::time::Duration;

use super::desc::{Partition, PartitionRingDesc, PartitionState};
use super::owners::Owners;
use super::tokens::DerivedTokens;
use crate::ring::desc::{Desc, Instance, InstanceState};
use crate::ring::fan_out::Batch;
use crate::ring::lookup::operation::Operation;
use crate::ring::lookup::options::RingOptions;
use crate::ring::lookup::ranges::KeyRange;
use crate::ring::lookup::ring_instance::RingInstance;
use crate::ring::lookup::snapshot::Snapshot;
use crate::shared_map::Change;

/// The operation used to look up the partition for a write. Only ACTIVE partitions serve it, and a partition in another
/// state adds no extra replica.
pub(super) const WRITE: Operation = Operation::WriteNoExtend;

/// A fixed health time of zero, at which every heartbeat is recent.
const FIXED_HEALTH_TIME: Duration = Duration::ZERO;

/// An immutable snapshot of a partition ring. Cheap to share, and lookups take no lock.
///
/// ```
/// # use annulus_core as annulus;
/// use annulus::ring::partition::{Partition, PartitionRing, PartitionRingDesc, PartitionState};
/// use annulus::ring::key_hash;
///
/// let mut desc = PartitionRingDesc::default();
/// for number in 0..3 {
///     desc.partitions.insert(number, Partition { state: PartitionState::Active, ..Partition::new(number, 1000) });
/// }
/// let ring = PartitionRing::new(&desc);
/// let partition = ring.partition_for_key(key_hash("series-7")).expect("one is ACTIVE");
/// assert!(ring.key_ranges(partition).iter().any(|range| range.contains(key_hash("series-7"))));
/// ```
#[derive(Debug)]
pub struct PartitionRing {
    desc: PartitionRingDesc,
    pub(super) ring: Arc<Snapshot>,
    /// Partition numbers, indexed by instance number in `ring`.
    pub(super) numbers: Arc<[i32]>,
    pub(super) owners: Owners,
    derived: DerivedTokens,
}

impl PartitionRing {
    /// Builds a ring from its stored value. Derived tokens take up to 0.2 ms times the highest partition number.
    #[doc(hidden)]
    #[must_use]
    pub fn new(desc: &PartitionRingDesc) -> Self {
        let options = RingOptions { replication_factor: 1, ..RingOptions::default() };
        let nothing = Snapshot::build(&Desc::default(), &options, FIXED_HEALTH_TIME);
        let ring = Arc::new(nothing);
        let numbers = Arc::default();
        let derived = DerivedTokens::default();
        Self { desc: PartitionRingDesc::default(), ring, numbers, owners: Owners::default(), derived }.updated(desc)
    }

    /// Builds a ring for a new value, reusing the parts of this one that are unchanged.
    #[doc(hidden)]
    #[must_use]
    pub fn updated(&self, desc: &PartitionRingDesc) -> Self {
        let derived = self.derived.covering(desc);
        let mut instances = self.ring.desc().clone();
        for Change { key, after, .. } in desc.partitions.changes_since(&self.desc.partitions) {
            match after.and_then(|one| instance(one, derived.resolve(*key, one))) {
                Some(one) => drop(instances.instances.insert(id_of(*key), one)),
                None => drop(instances.instances.remove(&id_of(*key))),
            }
        }
        let ring = Arc::new(self.ring.with_health(&instances, FIXED_HEALTH_TIME));
        let number = |one: u32| ring.get_number(one).map_or(-1, number_of);
        let numbers = (0..ring.numbers() as u32).map(number).collect();
        let owners = match desc.owners.changes_since(&self.desc.owners).next() {
            Some(_) => Owners::of(desc),
            None => self.owners.clone(),
        };
        Self { desc: desc.clone(), ring, numbers, owners, derived }
    }

    /// Returns the stored value, including removed partitions and owners.
    #[doc(hidden)]
    #[must_use]
    pub fn desc(&self) -> &PartitionRingDesc {
        &self.desc
    }

    /// Returns a partition's tokens, sorted, whether the ring stores them or they are derived from its number. Returns
    /// none for a missing partition, and for one whose tokens this version cannot derive.
    #[must_use]
    pub fn tokens(&self, partition: i32) -> &[u32] {
        self.ring.desc().instances.get(&id_of(partition)).map(|one| &*one.tokens).unwrap_or_default()
    }

    /// Returns the partition to write a key to: the first ACTIVE one whose token follows the key. Returns `None` if no
    /// partition is ACTIVE. Equivalent to dskit's `ActivePartitionForKey`.
    #[inline]
    #[must_use]
    pub fn partition_for_key(&self, key: u32) -> Option<i32> {
        self.ring.owner_number(key, WRITE).map(|one| self.numbers[one as usize])
    }

    /// Iterates over the numbers of the partitions in this state, in order.
    pub fn in_state(&self, state: PartitionState) -> impl Iterator<Item = i32> {
        self.desc.live().filter(move |(_, one)| one.state == state).map(|(number, _)| number)
    }

    /// Returns the key ranges that a partition would have if all partitions were ACTIVE. The ranges are sorted and not
    /// adjacent, and empty for an unknown partition. Equivalent to dskit's `GetTokenRangesForPartition`.
    #[must_use]
    pub fn key_ranges(&self, partition: i32) -> Vec<KeyRange> {
        self.ring.owned(&id_of(partition), WRITE)
    }

    /// Returns each partition's fraction of all keys, from 0 to 1, in numeric order. Ignores states.
    #[must_use]
    pub fn ownership(&self) -> Vec<(i32, f64)> {
        let shares = self.ring.ownership().into_iter();
        let mut shares: Vec<_> = shares.filter_map(|(id, share)| Some((id.parse().ok()?, share))).collect();
        shares.sort_unstable_by_key(|(number, _)| *number);
        shares
    }

    /// Calls each partition that has any of `keys`, once. `call` receives the partition's number and the indices of its
    /// keys in `keys`. Resolves when all calls have succeeded or one has failed. Equivalent to dskit's `DoBatch` over
    /// an `ActivePartitionBatchRing`.
    ///
    /// ```
    /// # use annulus_core::ring::partition::{Partition, PartitionRing, PartitionRingDesc, PartitionState};
    /// # use annulus_core::ring::{CallError, key_hash};
    /// # async fn produce(_: i32, _: Vec<&str>) -> Result<(), &'static str> { Ok(()) }
    /// # async fn example(ring: &PartitionRing) -> Result<(), CallError<&'static str>> {
    /// let series = ["up", "go_goroutines"];
    /// let keys = series.map(key_hash);
    /// let (written, _) =
    ///     ring.batch(&keys, |partition, places| produce(partition, places.iter().map(|at| series[*at]).collect()))
    ///         .await;
    /// written
    /// # }
    /// ```
    pub fn batch<F, E>(&self, keys: &[u32], mut call: impl FnMut(i32, &[usize]) -> F) -> Batch<F, E>
    where
        F: Future<Output = Result<(), E>>,
    {
        self.ring.batch_to_owners(WRITE, keys, |one, places| call(number_of(one), places))
    }
}

/// Returns the instance id that represents a partition.
pub(super) fn id_of(partition: i32) -> Arc<str> {
    partition.to_string().into()
}

pub(super) fn number_of(one: &RingInstance) -> i32 {
    // The id comes from `id_of`, so it always parses.
    one.id.parse().unwrap_or(-1)
}

/// Converts a partition to an instance, or returns `None` for a tombstone.
fn instance(partition: &Partition, tokens: Arc<[u32]>) -> Option<Instance> {
    // Shard lookback uses the instance's registration time and read-only time, so set them to the partition's last
    // state change. Avoid 0, which means unknown.
    let changed = partition.state_timestamp.max(1);
    let (state, registered_timestamp, reads_only_since) = match partition.state {
        PartitionState::Deleted => return None,
        PartitionState::Active => (InstanceState::Active, changed, None),
        PartitionState::Inactive => (InstanceState::Leaving, changed, Some(changed)),
        // These values keep the partition out of every shard, whatever the lookback period.
        PartitionState::Pending | PartitionState::Unknown(_) => (InstanceState::Joining, 0, Some(1)),
    };
    Some(Instance {
        state,
        tokens,
        registered_timestamp,
        read_only: reads_only_since.is_some(),
        read_only_updated_timestamp: reads_only_since.unwrap_or_default(),
        ..Instance::default()
    })
}
