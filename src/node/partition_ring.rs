//! The application's handle to a partition ring.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use annulus_core::cold::CollectMap as _;
use annulus_core::kv::{CasOutcome, SharedStore};
use annulus_core::ring::partition::{
    OwnerHealth, PartitionError, PartitionReplicas, PartitionRing, PartitionRingDesc, PartitionShard, PartitionState,
};
use annulus_core::ring::{Batch, Operation, ReplicationSet, RingError};
use serde::{Deserialize, Serialize};

use super::error::WaitError;
use super::ring::RingHandle;
use super::wait;
use crate::actors::diagnostics::exit::Exit;
use crate::actors::heartbeat::instance_options::ShardSizes;
use crate::actors::ring::partitions::shared::{PartitionRingError, PartitionRingShared};
use crate::task::watch;

/// A handle for looking up partitions and their owners, returned by
/// [`Node::partition_ring`](super::Node::partition_ring).
///
/// It is cheap to clone. Its key lookups have [the same costs](RingHandle#cost-of-lookups) as those of a ring.
#[derive(Clone)]
pub struct PartitionRingHandle {
    pub(super) shared: Arc<PartitionRingShared>,
    /// The ring whose instances own the partitions.
    pub(super) instances: Option<RingHandle>,
    pub(super) store: SharedStore,
    pub(super) shard_sizes: Option<ShardSizes>,
    pub(super) exit: watch::Receiver<Option<Exit>>,
}

impl PartitionRingHandle {
    /// Returns the ring's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.shared.name
    }

    /// Returns the partition that a key is written to. Hash keys with [`key_hash`](crate::key_hash). See
    /// [`PartitionRing::partition_for_key`].
    #[must_use]
    #[inline]
    pub fn partition_for_key(&self, key: u32) -> Option<i32> {
        self.shared.ring.local().partition_for_key(key)
    }

    /// Returns a tenant's shuffle shard of `size` partitions, where 0 means all. See [`PartitionRing::shuffle_shard`].
    #[must_use]
    #[inline]
    pub fn shuffle_shard(&self, tenant: &str, size: usize) -> PartitionShard {
        self.shared.ring.local().into_shard(tenant, size)
    }

    /// Returns a tenant's shuffle shard, with the size given by
    /// [`NodeBuilder::shard_sizes`](super::NodeBuilder::shard_sizes). Without that function, the shard has all
    /// partitions.
    #[must_use]
    pub fn tenant_shard(&self, tenant: &str) -> PartitionShard {
        let size = self.shard_sizes.as_ref().map_or(0, |size| size(self.name(), tenant));
        self.shuffle_shard(tenant, size)
    }

    /// Like [`PartitionRingHandle::shuffle_shard`], but also includes partitions that were in the shard within the last
    /// `lookback`. Use it to read data written during that period.
    #[must_use]
    pub fn shuffle_shard_with_lookback(&self, tenant: &str, size: usize, lookback: Duration) -> PartitionShard {
        let now = self.shared.clock.corrected(self.shared.env.now()).unix;
        self.shared.ring.local().into_shard_with_lookback(tenant, size, lookback, now)
    }

    /// Groups keys by partition and invokes `call` once per partition. See [`PartitionRing::batch`].
    pub fn batch<F, E>(&self, keys: &[u32], call: impl FnMut(i32, &[usize]) -> F) -> Batch<F, E>
    where
        F: Future<Output = Result<(), E>>,
    {
        self.shared.ring.local().batch(keys, call)
    }

    /// Returns the owners of a partition that can serve the operation. A response from any one of them is enough. See
    /// [`PartitionRing::replicas`].
    ///
    /// # Errors
    /// Returns [`RingError`] if no owner can serve the operation.
    pub fn replicas(&self, partition: i32, operation: Operation) -> Result<ReplicationSet, RingError> {
        let instances = self.instances.as_ref().ok_or(RingError::Empty)?.current();
        instances.partition_replicas(&self.shared.ring.local(), partition, operation)
    }

    /// Returns the [replicas](Self::replicas) of every partition that may hold data, for queries over all data.
    ///
    /// # Errors
    /// Returns the number of the first partition that has no serving owner, with the error.
    pub fn all_replicas(&self, operation: Operation) -> Result<Vec<PartitionReplicas>, (i32, RingError)> {
        let instances = self.instances.as_ref().ok_or((-1, RingError::Empty))?.current();
        instances.all_partition_replicas(&self.shared.ring.local(), operation)
    }

    /// Returns the current snapshot. Use it when several lookups must see the same ring.
    #[must_use]
    pub fn snapshot(&self) -> Arc<PartitionRing> {
        self.shared.ring.load_full()
    }

    /// Changes a partition's state. Returns `true` if the state was different before, or its timestamp was in the
    /// future and has been reset.
    ///
    /// Set a partition to INACTIVE before removing it: it is then still read, but no longer written.
    ///
    /// # Errors
    /// Returns [`PartitionRingError`] if the change is not allowed or the store fails.
    pub async fn change_state(&self, partition: i32, to: PartitionState) -> Result<bool, PartitionRingError> {
        self.edit(|ring, now| ring.change_state(partition, to, now)).await
    }

    /// Locks or unlocks a partition's state. A locked state cannot be changed. Returns `true` if the lock or its
    /// timestamp changed.
    ///
    /// # Errors
    /// Returns [`PartitionRingError`] if the partition does not exist or the store fails.
    pub async fn lock_state(&self, partition: i32, locked: bool) -> Result<bool, PartitionRingError> {
        self.edit(|ring, now| ring.lock_state(partition, locked, now)).await
    }

    /// Removes an owner that will not come back. Returns `true` if the owner was found.
    ///
    /// `id` is an owner id, or an instance id to remove that instance from all of its partitions. An INACTIVE partition
    /// is deleted only once it has no owners, and [`RingHandle::forget`] does not remove them. An owner that is still
    /// running registers again.
    ///
    /// # Errors
    /// Returns [`PartitionRingError`] if the store fails.
    pub async fn forget_owner(&self, id: &str) -> Result<bool, PartitionRingError> {
        self.edit(|ring, _| Ok(ring.remove_owner(id))).await
    }

    /// Returns the health of every owner in the instance ring, by owner id.
    #[must_use]
    pub fn owner_health(&self) -> BTreeMap<String, OwnerHealth> {
        let ring = self.snapshot();
        let instances = self.instances.as_ref().map(RingHandle::snapshot);
        let owned: BTreeSet<i32> = ring.desc().live_owners().map(|(_, owner)| owner.partition).collect();
        let owners = owned.into_iter().flat_map(|partition| ring.owner_health(partition, instances.as_deref()));
        owners.map(|(id, health)| (id.to_owned(), health)).collect_map()
    }

    async fn edit<F>(&self, edit: F) -> Result<bool, PartitionRingError>
    where
        F: Fn(&mut PartitionRingDesc, i64) -> Result<bool, PartitionError> + Send,
    {
        let outcome = self.shared.edit_in(&self.store, move |ring, now| {
            let mut ring = ring.cloned().unwrap_or_default();
            Ok(edit(&mut ring, now)?.then_some(ring))
        });
        Ok(matches!(outcome.await?, CasOutcome::Written { .. }))
    }

    /// Waits until `condition` is true for the ring, checking again after each update. There is no built-in timeout.
    ///
    /// # Errors
    /// Returns [`WaitError`] if the node shuts down first.
    pub async fn wait_until(&self, condition: impl Fn(&PartitionRing) -> bool) -> Result<(), WaitError> {
        let look = move || condition(&self.snapshot()).then_some(());
        let waited = wait::until(self.shared.published.subscribe(), self.exit.clone(), look).await;
        waited.map_err(|exit| WaitError::Ended { ring: self.name().to_owned(), exit })
    }

    /// Returns a serializable summary of the ring and its partitions.
    #[must_use]
    pub fn status(&self) -> PartitionRingStatus {
        let ring = self.snapshot();
        let ownership: BTreeMap<i32, f64> = ring.ownership().into_iter().collect_map();
        let partitions = ring.desc().live().map(|(partition, one)| PartitionStatus {
            partition,
            state: one.state,
            state_timestamp: one.state_timestamp,
            state_change_locked: one.state_change_locked,
            owners: ring.owners(partition).iter().map(ToString::to_string).collect(),
            tokens: ring.tokens(partition).len(),
            ownership: ownership.get(&partition).copied().unwrap_or_default(),
        });
        let is_there = |partition| ring.desc().live().any(|(known, _)| known == partition);
        let lost = ring.desc().live_owners().filter(|(_, owner)| !is_there(owner.partition));
        PartitionRingStatus {
            name: self.name().to_owned(),
            partitions: partitions.collect(),
            owners_of_missing: lost.map(|(id, owner)| (id.to_string(), owner.partition)).collect(),
            own: self.shared.own.as_ref().map(|own| own.partitions.clone()).unwrap_or_default(),
            owner_health: self.owner_health(),
        }
    }
}

impl std::fmt::Debug for PartitionRingHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PartitionRingHandle").field("name", &self.name()).finish_non_exhaustive()
    }
}

/// A serializable summary of a partition ring.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PartitionRingStatus {
    /// The ring's name.
    pub name: String,
    /// The partitions, sorted by number.
    pub partitions: Vec<PartitionStatus>,
    /// Owners whose partition does not exist, as pairs of owner id and partition number. Normally empty.
    pub owners_of_missing: Vec<(String, i32)>,
    /// The partitions that this node owns.
    pub own: Vec<i32>,
    /// The health of each owner's instance, by owner id.
    pub owner_health: BTreeMap<String, OwnerHealth>,
}

/// The status of one partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PartitionStatus {
    /// The partition's number.
    pub partition: i32,
    /// The partition's state.
    pub state: PartitionState,
    /// Unix time of the last state change, in seconds.
    pub state_timestamp: i64,
    /// Whether the state is locked.
    pub state_change_locked: bool,
    /// The ids of the partition's owners.
    pub owners: Vec<String>,
    /// The number of tokens.
    pub tokens: usize,
    /// The partition's share of the key space, from 0 to 1, regardless of partition states.
    pub ownership: f64,
}
