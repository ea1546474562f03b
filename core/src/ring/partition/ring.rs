//! An immutable partition ring for look-ups.
//!
//! To a [`Snapshot`] a partition is an instance that never misses a heartbeat, and each key has one replica. So all
//! that makes look-ups and shards of instances fast is there for partitions, too.
//!
//! Source: dskit de1ec7541c44, ring/partition_ring.go, `ActivePartitionForKey`, `shuffleShard`.

use std::sync::Arc;
use std::time::Duration;

use super::desc::{Partition, PartitionRingDesc, PartitionState};
use super::owners::Owners;
use crate::ring::desc::{Desc, Instance, InstanceState};
use crate::ring::fan_out::Batch;
use crate::ring::operation::Operation;
use crate::ring::options::RingOptions;
use crate::ring::ranges::KeyRange;
use crate::ring::ring_instance::RingInstance;
use crate::ring::snapshot::Snapshot;
use crate::shared_map::Change;

/// ACTIVE partitions serve it, and nothing is added for others.
pub(super) const WRITE: Operation = Operation::WriteNoExtend;

/// Who reads no clock stands at its beginning, where every heartbeat is recent.
const ALWAYS: Duration = Duration::ZERO;

/// A partition ring at one moment. Cheap to share, and read without a lock.
///
/// ```
/// use annulus_core::ring::partition::{Partition, PartitionRing, PartitionRingDesc, PartitionState};
/// use annulus_core::ring::key_hash;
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
    /// By the number that it has as an instance: the number of a partition.
    pub(super) numbers: Arc<[i32]>,
    pub(super) owners: Owners,
}

impl PartitionRing {
    /// The ring of this value.
    #[must_use]
    pub fn new(desc: &PartitionRingDesc) -> Self {
        let options = RingOptions { replication_factor: 1, ..RingOptions::default() };
        let nothing = Snapshot::build(&Desc::default(), &options, ALWAYS);
        let (ring, numbers) = (Arc::new(nothing), Arc::default());
        Self { desc: PartitionRingDesc::default(), ring, numbers, owners: Owners::default() }.updated(desc)
    }

    /// The ring of another value. It costs what has changed since this one.
    #[must_use]
    pub fn updated(&self, desc: &PartitionRingDesc) -> Self {
        let mut instances = self.ring.desc().clone();
        for Change { key, after, .. } in desc.partitions.changes_since(&self.desc.partitions) {
            match after.and_then(instance) {
                Some(one) => drop(instances.instances.insert(id_of(*key), one)),
                None => drop(instances.instances.remove(&id_of(*key))),
            }
        }
        let ring = Arc::new(self.ring.with_health(&instances, ALWAYS));
        let number = |one: u32| ring.get_number(one).map_or(-1, number_of);
        let numbers = (0..ring.numbers() as u32).map(number).collect();
        let owners = match desc.owners.changes_since(&self.desc.owners).next() {
            Some(_) => Owners::of(desc),
            None => self.owners.clone(),
        };
        Self { desc: desc.clone(), ring, numbers, owners }
    }

    /// The value that this was made of, removed partitions and owners included.
    #[must_use]
    pub fn desc(&self) -> &PartitionRingDesc {
        &self.desc
    }

    /// The partition that a key is written to: of the first token behind it whose partition is ACTIVE. `None` when none
    /// is. dskit's `ActivePartitionForKey`.
    #[inline]
    #[must_use]
    pub fn partition_for_key(&self, key: u32) -> Option<i32> {
        self.ring.owner_number(key, WRITE).map(|one| self.numbers[one as usize])
    }

    /// The partitions in this state, in the order of their numbers.
    pub fn in_state(&self, state: PartitionState) -> impl Iterator<Item = i32> {
        self.desc.live().filter(move |(_, one)| one.state == state).map(|(number, _)| number)
    }

    /// The keys that belong to a partition, whatever the states: those that it has when all are ACTIVE. In order, and
    /// none adjoining another; empty for one that is not in the ring. dskit's `GetTokenRangesForPartition`.
    #[must_use]
    pub fn key_ranges(&self, partition: i32) -> Vec<KeyRange> {
        self.ring.owned(&id_of(partition), WRITE)
    }

    /// Which part of all keys belongs to each partition, from 0 to 1, whatever the states; in the order of their
    /// numbers.
    #[must_use]
    pub fn ownership(&self) -> Vec<(i32, f64)> {
        let shares = self.ring.ownership().into_iter();
        let mut shares: Vec<_> = shares.filter_map(|(id, share)| Some((id.parse().ok()?, share))).collect();
        shares.sort_unstable_by_key(|(number, _)| *number);
        shares
    }

    /// Sends many keys to their partitions, each partition once for all of its keys: `call` is given its number and the
    /// places of its keys in `keys`. Ready when all calls have succeeded, or one has failed. dskit's `DoBatch` over an
    /// `ActivePartitionBatchRing`.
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

/// What a partition is called as an instance.
pub(super) fn id_of(partition: i32) -> Arc<str> {
    partition.to_string().into()
}

pub(super) fn number_of(one: &RingInstance) -> i32 {
    // `id_of` wrote it.
    one.id.parse().unwrap_or(-1)
}

/// A partition as an instance; `None` for one that was removed.
fn instance(partition: &Partition) -> Option<Instance> {
    // Shards look back to the last change of the state: that is what they go by for instances that came, and for those
    // that take reads only. 0 would be taken for a date that is not known.
    let changed = partition.state_timestamp.max(1);
    let (state, registered_timestamp, reads_only_since) = match partition.state {
        PartitionState::Deleted => return None,
        PartitionState::Active => (InstanceState::Active, changed, None),
        PartitionState::Inactive => (InstanceState::Leaving, changed, Some(changed)),
        // No shard has them, however far it looks back.
        PartitionState::Pending | PartitionState::Unknown(_) => (InstanceState::Joining, 0, Some(1)),
    };
    Some(Instance {
        state,
        tokens: partition.tokens.clone(),
        registered_timestamp,
        read_only: reads_only_since.is_some(),
        read_only_updated_timestamp: reads_only_since.unwrap_or_default(),
        ..Instance::default()
    })
}
