//! The states and locks that an owner keeps on disk, and their restoration after the ring was lost.
//!
//! A ring in gossip is lost when all nodes stop. The owners then create their partitions again, and an INACTIVE one
//! would become ACTIVE. Saved states return with their timestamps, so the latest change wins among several disks.
//!
//! A ring that was not lost is always right. For example, it may have removed a partition while the owner was away. An
//! owner entry that is unchanged since the save shows that the ring has survived.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::desc::{PLACEHOLDER_TIMESTAMP, Partition, PartitionRingDesc, PartitionState};
use super::future_timestamps::is_ahead;
use crate::cold::ColdSort as _;

/// Maximum number of owner entries that are saved to recognise the ring.
const MAX_WITNESSES: usize = 8;

/// The states of an instance's partitions. This is a format of stored data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedPartitions {
    partitions: BTreeMap<i32, SavedPartition>,
    /// The timestamps of the ring's oldest owner entries, by id.
    witnesses: BTreeMap<String, i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct SavedPartition {
    state: PartitionState,
    state_timestamp: i64,
    locked: bool,
    locked_timestamp: i64,
}

impl SavedPartitions {
    /// Collects the states of the `owned` partitions.
    pub(super) fn of(ring: &PartitionRingDesc, owned: &[i32]) -> Self {
        let mut saved = Self::default();
        for (number, one) in ring.live().filter(|(number, _)| owned.contains(number)) {
            let partition = SavedPartition {
                state: one.state,
                state_timestamp: one.state_timestamp,
                locked: one.state_change_locked,
                locked_timestamp: one.state_change_locked_timestamp,
            };
            saved.partitions.insert(number, partition);
        }
        let mut owners: Vec<_> = ring.live_owners().collect();
        owners.cold_sort_by_key(|(_, owner)| owner.updated_timestamp);
        for (id, owner) in owners.into_iter().take(MAX_WITNESSES) {
            saved.witnesses.insert(id.to_string(), owner.updated_timestamp);
        }
        saved
    }

    /// Returns the ring with the saved changes that it has lost, or `None` if it lacks none. `fresh` has the initial
    /// entries of the partitions that the instance owns now.
    pub(super) fn restore(
        &self,
        ring: &PartitionRingDesc,
        fresh: &[(i32, Partition)],
        now: i64,
    ) -> Option<PartitionRingDesc> {
        if ring.live_owners().any(|(id, owner)| self.witnesses.get(&**id) == Some(&owner.updated_timestamp)) {
            return None;
        }
        let mut restored = ring.clone();
        for (number, fresh) in fresh {
            let Some(saved) = self.partitions.get(number) else { continue };
            let mut partition = ring.partitions.get(number).unwrap_or(fresh).clone();
            saved.restore(&mut partition, now);
            restored.partitions.insert(*number, partition);
        }
        (restored != *ring).then_some(restored)
    }
}

impl SavedPartition {
    fn restore(self, partition: &mut Partition, now: i64) {
        // A saved time in the future must not undo later changes, so it only replaces the defaults of a new entry.
        let valid = |saved: i64, stored: i64| match is_ahead(saved, now) {
            true => (stored <= PLACEHOLDER_TIMESTAMP).then_some(now),
            false => (saved > stored).then_some(saved),
        };
        if let Some(timestamp) = valid(self.state_timestamp, partition.state_timestamp) {
            partition.state = self.state;
            partition.state_timestamp = timestamp;
        }
        if partition.is_deleted() {
            return;
        }
        if let Some(timestamp) = valid(self.locked_timestamp, partition.state_change_locked_timestamp) {
            partition.state_change_locked = self.locked;
            partition.state_change_locked_timestamp = timestamp;
            // An owner without a disk may have activated the partition, unaware of the lock.
            if self.locked && partition.state != self.state && partition.state.may_become(self.state) {
                partition.set_state(self.state, now);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::super::{PartitionConfig, PartitionLifecycler};
    use super::PartitionState::{Active, Inactive};
    use super::*;

    fn owner(id: &str, partition: i32) -> PartitionLifecycler {
        PartitionLifecycler::new(PartitionConfig::new(id, partition))
    }

    /// Returns `ring` after the owner has run in it for 20 s from `now`.
    fn run(owner: &PartitionLifecycler, ring: PartitionRingDesc, now: i64) -> PartitionRingDesc {
        [now, now + 20].into_iter().fold(ring, |ring, now| owner.reconcile(Some(&ring), now).unwrap_or(ring))
    }

    /// Returns a ring in which `a` owns the locked, INACTIVE partition 0, and `b` owns partition 1.
    fn drained() -> PartitionRingDesc {
        let mut ring = run(&owner("b", 1), run(&owner("a", 0), PartitionRingDesc::default(), 1000), 1000);
        ring.change_state(0, Inactive, 2000).unwrap();
        ring.lock_state(0, true, 2000).unwrap();
        ring
    }

    #[test]
    fn the_stored_format_is_stable() {
        let text = r#"{"partitions":{"0":{"state":"INACTIVE","state_timestamp":2000,"locked":true,"locked_timestamp":2000}},"witnesses":{"a":1000,"b":1000}}"#;
        assert_eq!(serde_json::from_str::<SavedPartitions>(text).unwrap(), SavedPartitions::of(&drained(), &[0]));
    }

    #[test]
    fn a_lock_undoes_the_activation_by_an_owner_without_a_disk() {
        let saved = SavedPartitions::of(&drained(), &[0]);
        let ring = run(&owner("c", 0), PartitionRingDesc::default(), 3000);
        assert_eq!(ring.partitions[&0].state, Active);
        let ring = owner("a", 0).restore(Some(&ring), &saved, 3030).unwrap();
        assert_eq!((ring.partitions[&0].state, ring.partitions[&0].state_change_locked), (Inactive, true));
        assert_eq!(owner("a", 0).restore(Some(&ring), &saved, 3031), None);
    }

    #[test]
    fn the_latest_of_two_disks_wins_in_either_order() {
        let mut ring = drained();
        let stale = SavedPartitions::of(&ring, &[0]);
        ring.lock_state(0, false, 2100).unwrap();
        ring.change_state(0, Active, 2100).unwrap();
        let latest = SavedPartitions::of(&ring, &[0]);
        for [first, second] in [[&stale, &latest], [&latest, &stale]] {
            let restored = owner("a", 0).restore(None, first, 3000).unwrap();
            let restored = owner("a", 0).restore(Some(&restored), second, 3000).unwrap_or(restored);
            assert_eq!(restored.partitions[&0], ring.partitions[&0]);
        }
    }

    #[test]
    fn a_partition_that_a_surviving_ring_has_removed_is_not_restored() {
        let mut ring = drained();
        let saved = SavedPartitions::of(&ring, &[0]);
        ring.remove_owner("a");
        ring.partitions.remove(&0);
        assert_eq!(owner("a", 0).restore(Some(&ring), &saved, 90_000), None);
    }
}
