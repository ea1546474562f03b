//! What an instance does for the partitions that it owns: dskit's `PartitionInstanceLifecycler`, as one function of the
//! ring. It is asked again and again, so what somebody undid, or a store lost, is done again.

use std::sync::Arc;
use std::time::Duration;

use super::desc::{OwnerState, Partition, PartitionOwner, PartitionRingDesc, PartitionState};

/// The part of an instance in a partition ring.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionConfig {
    /// The id of the instance, as in its instance ring.
    pub instance: String,
    /// The numbers of the partitions that it owns.
    pub partitions: Vec<i32>,
    /// Whether instances may own several. Then the id of an owner is `instance/partition`. Every instance should say
    /// the same.
    pub several: bool,
    /// A partition is PENDING until so many instances own it. Default 1.
    pub min_partition_owners_count: usize,
    /// And have done so for this long. Default 10 s.
    pub min_partition_owners_duration: Duration,
    /// An INACTIVE partition that nobody owns is removed after this long: by then nobody must need what was written to
    /// it. Zero: never. Default 13 hours.
    pub delete_inactive_partition_after: Duration,
}

impl PartitionConfig {
    /// The defaults for an instance that owns one partition.
    #[must_use]
    pub fn new(instance: impl Into<String>, partition: i32) -> Self {
        Self {
            instance: instance.into(),
            partitions: vec![partition],
            several: false,
            min_partition_owners_count: 1,
            min_partition_owners_duration: Duration::from_secs(10),
            delete_inactive_partition_after: Duration::from_secs(13 * 3600),
        }
    }
}

/// Keeps the partitions of an instance.
#[derive(Clone, Debug)]
pub struct PartitionKeeper {
    config: PartitionConfig,
    /// As they are when they are new: their tokens take time.
    fresh: Vec<(i32, Partition)>,
}

impl PartitionKeeper {
    /// Works out the tokens of the partitions, which takes a tenth of a millisecond for each number below theirs.
    #[must_use]
    pub fn new(config: PartitionConfig) -> Self {
        let fresh = config.partitions.iter().map(|number| (*number, Partition::new(*number, 0))).collect();
        Self { config, fresh }
    }

    /// The ring as it should be at `now` (Unix seconds), or `None` when it is. `current` may hold removed partitions
    /// and owners, and the result keeps them.
    ///
    /// Partitions of the instance that are missing are added, and it owns them; they become ACTIVE when they have their
    /// owners. And partitions of others that nobody needs any more are removed.
    #[must_use]
    pub fn reconcile(&self, current: Option<&PartitionRingDesc>, now: i64) -> Option<PartitionRingDesc> {
        let nothing = PartitionRingDesc::default();
        let current = current.unwrap_or(&nothing);
        let mut ring = current.clone();
        for (number, fresh) in &self.fresh {
            self.own(&mut ring, *number, now);
            match ring.partitions.get(number).filter(|known| !known.is_deleted()) {
                None => {
                    let mut partition = fresh.clone();
                    match ring.partitions.get(number) {
                        Some(buried) => {
                            partition.state_timestamp = buried.state_timestamp;
                            partition.set_state(PartitionState::Pending, now);
                        }
                        // A node that has not heard of the others yet must not undo what they know of it.
                        None => (partition.state, partition.state_timestamp) = (PartitionState::Pending, 1),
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
        for id in self.given_up(&ring) {
            ring.owners.remove(&*id);
        }
        for number in self.not_needed(&ring, now) {
            ring.partitions.remove(&number);
        }
        (ring != *current).then_some(ring)
    }

    /// The ring without the instance among the owners, or `None` when it is not.
    #[must_use]
    pub fn leave(&self, current: &PartitionRingDesc) -> Option<PartitionRingDesc> {
        let mut ring = current.clone();
        for number in &self.config.partitions {
            ring.owners.remove(&*self.owner_id(*number));
        }
        (ring.owners.len() < current.owners.len()).then_some(ring)
    }

    /// What the instance is called as the owner of a partition.
    fn owner_id(&self, partition: i32) -> String {
        let instance = &self.config.instance;
        if self.config.several { format!("{instance}/{partition}") } else { instance.clone() }
    }

    fn own(&self, ring: &mut PartitionRingDesc, partition: i32, now: i64) {
        let id = self.owner_id(partition);
        let known = ring.owners.get(&*id);
        // Its date stays: it says for how long the partition has had this owner.
        if known.is_some_and(|known| known.partition == partition && !known.is_deleted()) {
            return;
        }
        let after = known.map_or(i64::MIN, |known| known.updated_timestamp.saturating_add(1));
        let unknown = known.map(|known| known.unknown.clone()).unwrap_or_default();
        let owner = PartitionOwner { partition, state: OwnerState::Active, updated_timestamp: now.max(after), unknown };
        ring.owners.insert(id.into(), owner);
    }

    /// Whether a partition has had enough owners for long enough.
    fn has_owners(&self, ring: &PartitionRingDesc, partition: i32, now: i64) -> bool {
        let since = now.saturating_sub(seconds(self.config.min_partition_owners_duration));
        let owners = ring.live_owners().filter(|(_, owner)| owner.partition == partition);
        owners.filter(|(_, owner)| owner.updated_timestamp <= since).count() >= self.config.min_partition_owners_count
    }

    /// What the instance owned under earlier settings.
    fn given_up(&self, ring: &PartitionRingDesc) -> Vec<Arc<str>> {
        let instance = &*self.config.instance;
        let is_ours = |id: &str, partition: i32| {
            id == instance
                || id.rsplit_once('/').is_some_and(|(of, number)| of == instance && number.parse() == Ok(partition))
        };
        let is_wanted =
            |id: &str, partition: i32| self.config.partitions.contains(&partition) && self.owner_id(partition) == id;
        let ours =
            ring.live_owners().filter(|(id, owner)| is_ours(id, owner.partition) && !is_wanted(id, owner.partition));
        ours.map(|(id, _)| id.clone()).collect()
    }

    /// INACTIVE partitions of others that nobody owns, and whose time is over.
    fn not_needed(&self, ring: &PartitionRingDesc, now: i64) -> Vec<i32> {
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
