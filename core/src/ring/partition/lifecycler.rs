//! Maintains an instance's partitions, like dskit's `PartitionInstanceLifecycler`. Each run computes the required
//! changes from the current ring, so it also redoes changes that another writer undid or a store lost.

use std::sync::Arc;
use std::time::Duration;

use super::desc::{
    OwnerState, PLACEHOLDER_TIMESTAMP, Partition, PartitionOwner, PartitionRingDesc, PartitionState, instance_of,
};
use super::future_timestamps::next_timestamp;
use super::saved::SavedPartitions;
use crate::ring::name::{RingName, StoredName};

/// An instance's settings for a partition ring.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionConfig {
    /// The id of the instance, as in its instance ring.
    pub instance: String,
    /// The ring's name, if other rings may have its key by accident. Default none.
    pub name: Option<RingName>,
    /// The numbers of the partitions that the instance owns.
    pub partitions: Vec<i32>,
    /// Whether instances may own several partitions. If so, owner ids are `instance/partition`. All instances should
    /// use the same setting.
    pub several: bool,
    /// The number of owners that a partition needs to leave PENDING. Default 1.
    pub min_partition_owners_count: usize,
    /// How long an instance must have owned the partition to count towards `min_partition_owners_count`. Default 10 s.
    pub min_partition_owners_duration: Duration,
    /// How long a partition must be INACTIVE before it is removed, if it has no owners. Its data must no longer be
    /// needed by then. Zero disables removal. Default 13 hours.
    pub delete_inactive_partition_after: Duration,
}

impl PartitionConfig {
    /// Returns the default settings for an instance that owns one partition.
    #[must_use]
    pub fn new(instance: impl Into<String>, partition: i32) -> Self {
        Self {
            instance: instance.into(),
            name: None,
            partitions: vec![partition],
            several: false,
            min_partition_owners_count: 1,
            min_partition_owners_duration: Duration::from_secs(10),
            delete_inactive_partition_after: Duration::from_secs(13 * 3600),
        }
    }

    /// Returns the ring after the instance has given up its partitions at `now` (Unix seconds).
    ///
    /// Each owner entry becomes a tombstone even if `current` lacks it, because in gossip a peer may have an entry that
    /// this node has not received.
    #[must_use]
    pub fn leave(&self, current: Option<&PartitionRingDesc>, now: i64) -> PartitionRingDesc {
        let mut ring = current.cloned().unwrap_or_default();
        for &partition in &self.partitions {
            let id = self.owner_id(partition);
            let known = ring.owners.get(&*id).cloned().unwrap_or_default();
            let updated_timestamp = next_timestamp(known.updated_timestamp, now);
            let tombstone = PartitionOwner { partition, state: OwnerState::Deleted, updated_timestamp, ..known };
            ring.owners.insert(id.into(), tombstone);
        }
        ring
    }

    /// Returns the ring without the instance's owner entries, or `None` if it has none. Use it to leave a ring with
    /// another name, in which another service may have the same ids.
    #[must_use]
    pub fn withdraw(&self, current: Option<&PartitionRingDesc>) -> Option<PartitionRingDesc> {
        let current = current?;
        let digest = self.name.map(|name| name.digest);
        let is_own = |owner: &PartitionOwner| owner.name_digest().is_none() || owner.name_digest() == digest;
        let mut ring = current.clone();
        for id in self.partitions.iter().map(|partition| self.owner_id(*partition)) {
            if current.owners.get(&*id).is_some_and(|owner| !owner.is_deleted() && is_own(owner)) {
                ring.owners.remove(&*id);
            }
        }
        (ring != *current).then_some(ring)
    }

    /// Returns `true` if the instance must stay out of this ring, because it has another name.
    #[must_use]
    pub fn refuses(&self, current: Option<&PartitionRingDesc>) -> bool {
        self.name.is_some_and(|name| !name.is_shared) && current.is_some_and(|ring| self.has_other_name(ring))
    }

    fn has_other_name(&self, ring: &PartitionRingDesc) -> bool {
        self.name.is_some_and(|name| matches!(name.compare_with_partitions(ring), StoredName::Other(_)))
    }

    /// Returns the instance's owner id for a partition.
    fn owner_id(&self, partition: i32) -> String {
        let instance = &self.instance;
        if self.several { format!("{instance}/{partition}") } else { instance.clone() }
    }
}

/// Maintains an instance's partitions.
#[derive(Clone, Debug)]
pub struct PartitionLifecycler {
    config: PartitionConfig,
    /// The initial entries of the partitions, cached because their tokens are slow to compute.
    fresh: Vec<(i32, Partition)>,
}

impl PartitionLifecycler {
    /// Creates a lifecycler and computes its partitions' tokens, which takes about 0.1 ms times the partition number.
    #[must_use]
    pub fn new(config: PartitionConfig) -> Self {
        let fresh = config.partitions.iter().map(|number| (*number, Partition::new(*number, 0))).collect();
        Self { config, fresh }
    }

    /// Returns the ring with the `saved` states and locks that it has lost, or `None` if it lacks none at `now` (Unix
    /// seconds). Apply this before [`PartitionLifecycler::reconcile`].
    #[must_use]
    pub fn restore(
        &self,
        current: Option<&PartitionRingDesc>,
        saved: &SavedPartitions,
        now: i64,
    ) -> Option<PartitionRingDesc> {
        saved.restore(current.unwrap_or(&PartitionRingDesc::default()), &self.fresh, now)
    }

    /// Updates `saved` to the states in `ring`, unless they still have to be restored.
    pub fn remember(&self, ring: &PartitionRingDesc, saved: &mut SavedPartitions, now: i64) {
        if saved.restore(ring, &self.fresh, now).is_none() {
            *saved = SavedPartitions::of(ring, &self.config.partitions);
        }
    }

    /// Returns the ring as it should be at `now` (Unix seconds), or `None` if no change is needed. Tombstones in
    /// `current` are kept.
    ///
    /// Adds the instance's missing partitions, registers it as their owner, and activates them once they have enough
    /// owners. Also removes other partitions that are inactive, unowned and expired.
    #[must_use]
    pub fn reconcile(&self, current: Option<&PartitionRingDesc>, now: i64) -> Option<PartitionRingDesc> {
        let nothing = PartitionRingDesc::default();
        let current = current.unwrap_or(&nothing);
        let mut ring = current.clone();
        // An instance that shares a ring with another name must never give it its own name.
        let name = self.config.name.filter(|_| !self.config.has_other_name(current));
        for (number, fresh) in &self.fresh {
            self.own(&mut ring, *number, name.map(|name| name.digest), now);
            match ring.partitions.get(number).filter(|known| !known.is_deleted()) {
                None => {
                    let mut partition = fresh.clone();
                    match ring.partitions.get(number) {
                        Some(buried) => {
                            partition.state_timestamp = buried.state_timestamp;
                            partition.set_state(PartitionState::Pending, now);
                        }
                        // This node may not have received the partition's existing entry yet. Use the oldest timestamp,
                        // so that an existing state wins the merge.
                        None => {
                            partition.state = PartitionState::Pending;
                            partition.state_timestamp = PLACEHOLDER_TIMESTAMP;
                        }
                    }
                    ring.partitions.insert(*number, partition);
                }
                Some(known) if known.state == PartitionState::Pending && !known.state_change_locked => {
                    if self.has_owners(&ring, *number, now)
                        && let Some(known) = ring.partitions.get_mut(number)
                    {
                        known.set_state(PartitionState::Active, now);
                    }
                }
                Some(_) => {}
            }
        }
        for id in self.obsolete_owners(&ring) {
            ring.owners.remove(&*id);
        }
        for number in self.expired_partitions(&ring, now) {
            ring.partitions.remove(&number);
        }
        (ring != *current).then_some(ring)
    }

    fn own(&self, ring: &mut PartitionRingDesc, partition: i32, name_digest: Option<u64>, now: i64) {
        let id = self.config.owner_id(partition);
        let known = ring.owners.get(&*id);
        let updated_timestamp = match known {
            // The timestamp records how long the instance has owned the partition, so it changes as little as possible.
            Some(known) if known.partition == partition && !known.is_deleted() => {
                if known.name_digest() == name_digest {
                    return;
                }
                known.updated_timestamp.saturating_add(1)
            }
            Some(known) => next_timestamp(known.updated_timestamp, now),
            None => now,
        };
        let unknown = known.map(|known| known.unknown.clone()).unwrap_or_default();
        let mut owner = PartitionOwner { partition, state: OwnerState::Active, updated_timestamp, unknown };
        owner.set_name_digest(name_digest);
        ring.owners.insert(id.into(), owner);
    }

    /// Returns `true` if a partition has had enough owners for long enough.
    fn has_owners(&self, ring: &PartitionRingDesc, partition: i32, now: i64) -> bool {
        let since = now.saturating_sub(seconds(self.config.min_partition_owners_duration));
        let owners = ring.live_owners().filter(|(_, owner)| owner.partition == partition);
        owners.filter(|(_, owner)| owner.updated_timestamp <= since).count() >= self.config.min_partition_owners_count
    }

    /// Returns this instance's owner entries that the current configuration no longer includes.
    fn obsolete_owners(&self, ring: &PartitionRingDesc) -> Vec<Arc<str>> {
        let instance = &*self.config.instance;
        let is_ours = |id: &str, partition: i32| id == instance || instance_of(id, partition) == instance;
        let is_wanted = |id: &str, partition: i32| {
            self.config.partitions.contains(&partition) && self.config.owner_id(partition) == id
        };
        let ours =
            ring.live_owners().filter(|(id, owner)| is_ours(id, owner.partition) && !is_wanted(id, owner.partition));
        ours.map(|(id, _)| id.clone()).collect()
    }

    /// Returns the expired INACTIVE partitions that have no owners and are not configured here.
    fn expired_partitions(&self, ring: &PartitionRingDesc, now: i64) -> Vec<i32> {
        let after = seconds(self.config.delete_inactive_partition_after);
        if after == 0 {
            return Vec::new();
        }
        let is_owned = |number: i32| ring.live_owners().any(|(_, owner)| owner.partition == number);
        let is_over =
            |one: &Partition| one.state == PartitionState::Inactive && one.state_timestamp < now.saturating_sub(after);
        let over = ring.live().filter(|(number, one)| is_over(one) && !self.config.partitions.contains(number));
        over.map(|(number, _)| number).filter(|number| !is_owned(*number)).collect()
    }
}

fn seconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_secs()).unwrap_or(i64::MAX)
}
