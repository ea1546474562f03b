//! A ring of partitions as its users hold it.

use std::sync::Arc;
use std::time::Duration;

use annulus_core::kv::{CasOutcome, SharedStore};
use annulus_core::ring::partition::{
    PartitionError, PartitionReplicas, PartitionRing, PartitionRingDesc, PartitionShard, PartitionState,
};
use annulus_core::ring::{Batch, Operation, ReplicationSet, RingError};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::error::WaitError;
use super::ring::RingHandle;
use super::wait;
use crate::actors::exit::Exit;
use crate::actors::heartbeat::hand_over::ShardSizes;
use crate::actors::partition_ring::shared::{PartitionRingError, PartitionRingShared};

/// Looks up partitions in one ring of them, and who owns them. Cheap to clone; never waits and never allocates on a
/// look-up.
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
    /// The ring's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.shared.name
    }

    /// The partition that a key is written to: see [`PartitionRing::partition_for_key`]. Hash keys with
    /// [`key_hash`](crate::key_hash).
    #[must_use]
    pub fn partition_for_key(&self, key: u32) -> Option<i32> {
        self.shared.ring.load().partition_for_key(key)
    }

    /// The partitions of a tenant: see [`PartitionRing::shuffle_shard`].
    #[must_use]
    pub fn shuffle_shard(&self, tenant: &str, size: usize) -> PartitionShard {
        self.shared.ring.load().shuffle_shard(tenant, size)
    }

    /// The same, as many as the application says ([`NodeBuilder::shard_sizes`](super::NodeBuilder::shard_sizes)); all
    /// where it says nothing.
    #[must_use]
    pub fn tenant_shard(&self, tenant: &str) -> PartitionShard {
        let size = self.shard_sizes.as_ref().map_or(0, |size| size(self.name(), tenant));
        self.shuffle_shard(tenant, size)
    }

    /// [`PartitionRingHandle::shuffle_shard`] with all that were among them within the `lookback`: to read what was
    /// written meanwhile.
    #[must_use]
    pub fn shuffle_shard_with_lookback(&self, tenant: &str, size: usize, lookback: Duration) -> PartitionShard {
        let now = self.shared.env.now().unix;
        self.shared.ring.load().shuffle_shard_with_lookback(tenant, size, lookback, now)
    }

    /// Sends many keys to their partitions, each partition once for all of its keys: see [`PartitionRing::batch`].
    pub fn batch<F, E>(&self, keys: &[u32], call: impl FnMut(i32, &[usize]) -> F) -> Batch<F, E>
    where
        F: Future<Output = Result<(), E>>,
    {
        self.shared.ring.load().batch(keys, call)
    }

    /// The instances that own a partition and serve the operation, one of which is enough: see
    /// [`PartitionRing::replicas`].
    ///
    /// # Errors
    /// [`RingError`] when no owner serves.
    pub fn replicas(&self, partition: i32, operation: Operation) -> Result<ReplicationSet, RingError> {
        let instances = self.instances.as_ref().ok_or(RingError::Empty)?.snapshot();
        self.shared.ring.load().replicas(partition, &instances, operation)
    }

    /// The same for every partition that something was written to: who to ask to read everything.
    ///
    /// # Errors
    /// The number of the first partition that nobody serves, with the error.
    pub fn all_replicas(&self, operation: Operation) -> Result<Vec<PartitionReplicas>, (i32, RingError)> {
        let instances = self.instances.as_ref().ok_or((-1, RingError::Empty))?.snapshot();
        self.shared.ring.load().all_replicas(&instances, operation)
    }

    /// The ring itself, for look-ups that must agree with each other.
    #[must_use]
    pub fn snapshot(&self) -> Arc<PartitionRing> {
        self.shared.ring.load_full()
    }

    /// Changes the state of a partition, as an operator does before it goes: INACTIVE, it is read and not written.
    /// Returns whether it was another one.
    ///
    /// # Errors
    /// [`PartitionRingError`] when the ring does not allow it, or the store failed.
    pub async fn change_state(&self, partition: i32, to: PartitionState) -> Result<bool, PartitionRingError> {
        self.edit(|ring, now| ring.change_state(partition, to, now)).await
    }

    /// Locks the state of a partition, so that nobody changes it, or unlocks it. Returns whether it was otherwise.
    ///
    /// # Errors
    /// [`PartitionRingError`] when there is no such partition, or the store failed.
    pub async fn lock_state(&self, partition: i32, locked: bool) -> Result<bool, PartitionRingError> {
        self.edit(|ring, now| ring.lock_state(partition, locked, now)).await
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

    /// Waits until the ring satisfies a condition; it is asked again with every new one. Bound it with a timeout.
    ///
    /// # Errors
    /// [`WaitError`] when the node has ended, so that the condition cannot come true any more.
    pub async fn wait_until(&self, condition: impl Fn(&PartitionRing) -> bool) -> Result<(), WaitError> {
        let look = move || condition(&self.snapshot()).then_some(());
        let waited = wait::until(self.shared.published.subscribe(), self.exit.clone(), look).await;
        waited.map_err(|exit| WaitError::Ended { ring: self.name().to_owned(), exit })
    }

    /// The ring for people and scripts.
    #[must_use]
    pub fn status(&self) -> PartitionRingStatus {
        let ring = self.snapshot();
        let ownership: std::collections::BTreeMap<i32, f64> = ring.ownership().into_iter().collect();
        let partitions = ring.desc().live().map(|(partition, one)| PartitionStatus {
            partition,
            state: one.state,
            state_timestamp: one.state_timestamp,
            state_change_locked: one.state_change_locked,
            owners: ring.owners(partition).iter().map(ToString::to_string).collect(),
            tokens: one.tokens.len(),
            ownership: ownership.get(&partition).copied().unwrap_or_default(),
        });
        let is_there = |partition| ring.desc().live().any(|(known, _)| known == partition);
        let lost = ring.desc().live_owners().filter(|(_, owner)| !is_there(owner.partition));
        PartitionRingStatus {
            name: self.name().to_owned(),
            partitions: partitions.collect(),
            owners_of_missing: lost.map(|(id, owner)| (id.to_string(), owner.partition)).collect(),
            own: self.shared.own.as_ref().map(|own| own.partitions.clone()).unwrap_or_default(),
        }
    }
}

impl std::fmt::Debug for PartitionRingHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PartitionRingHandle").field("name", &self.name()).finish_non_exhaustive()
    }
}

/// A ring of partitions for people and scripts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PartitionRingStatus {
    /// Its name.
    pub name: String,
    /// Its partitions, in the order of their numbers.
    pub partitions: Vec<PartitionStatus>,
    /// Owners of partitions that are not there, with the number of the partition: something went wrong with it.
    pub owners_of_missing: Vec<(String, i32)>,
    /// The partitions that this node owns.
    pub own: Vec<i32>,
}

/// One partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PartitionStatus {
    /// Its number.
    pub partition: i32,
    /// Its state.
    pub state: PartitionState,
    /// Unix time of its last change of state, in seconds.
    pub state_timestamp: i64,
    /// Whether the state is locked.
    pub state_change_locked: bool,
    /// The ids of its owners.
    pub owners: Vec<String>,
    /// How many tokens it has.
    pub tokens: usize,
    /// The share of all keys that belongs to it, between 0 and 1, whatever the states.
    pub ownership: f64,
}
