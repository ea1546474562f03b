//! Handling of writes whose timestamp is further in the future than the allowed clock skew.
//!
//! A partition's state, its lock and each owner entry keep their latest write, so a write from next year would block
//! all changes for a year. A future write therefore loses against every valid one, whichever is stored first.
//!
//! Unlike an instance, an entry that has only future writes is kept. No heartbeat would replace it, so its partition
//! would lose its keys, also on a node whose own clock is behind.
//!
//! All times are Unix seconds.

use super::desc::{PLACEHOLDER_TIMESTAMP, PartitionRingDesc};
use crate::ring::merge::future_timestamps::{MAX_CLOCK_SKEW, latest};
use crate::shared_map::Change;

/// A timestamp that loses every merge.
const OVERRULED: i64 = i64::MIN;

/// Returns `true` if `timestamp` is too far in the future.
pub(super) fn is_ahead(timestamp: i64, now: i64) -> bool {
    timestamp > latest(now, MAX_CLOCK_SKEW)
}

/// Returns the timestamp of a write at `now` that replaces the write at `previous`.
pub(super) fn next_timestamp(previous: i64, now: i64) -> i64 {
    if is_ahead(previous, now) { now } else { now.max(previous.saturating_add(1)) }
}

/// Returns a copy of `ring` whose future writes lose against the valid ones in `other`.
pub(crate) fn yielding_to(ring: &PartitionRingDesc, other: &PartitionRingDesc, now: i64) -> PartitionRingDesc {
    let yields = |own: i64, other: i64| is_ahead(own, now) && !is_ahead(other, now);
    let mut result = ring.clone();
    for Change { key, before, after } in other.partitions.changes_since(&ring.partitions) {
        let (Some(own), Some(other)) = (before, after) else { continue };
        if yields(own.state_timestamp, other.state_timestamp)
            && other.state_timestamp > PLACEHOLDER_TIMESTAMP
            && let Some(partition) = result.partitions.get_mut(key)
        {
            partition.state_timestamp = OVERRULED;
        }
        if yields(own.state_change_locked_timestamp, other.state_change_locked_timestamp)
            && let Some(partition) = result.partitions.get_mut(key)
        {
            partition.state_change_locked_timestamp = OVERRULED;
        }
    }
    for Change { key, before, after } in other.owners.changes_since(&ring.owners) {
        if before.zip(after).is_some_and(|(own, other)| yields(own.updated_timestamp, other.updated_timestamp))
            && let Some(owner) = result.owners.get_mut(key)
        {
            owner.updated_timestamp = OVERRULED;
        }
    }
    result
}

/// Returns the base for a delta to `new`, in which future writes are replaced or removed at a valid time.
pub(crate) fn base_for(new: &PartitionRingDesc, base: &PartitionRingDesc, now: i64) -> PartitionRingDesc {
    let mut result = yielding_to(base, new, now);
    for (number, _) in base.live().filter(|(_, one)| is_ahead(one.state_timestamp, now)) {
        if !new.partitions.contains_key(&number)
            && let Some(removed) = result.partitions.get_mut(&number)
        {
            removed.state_timestamp = OVERRULED;
        }
    }
    for (id, _) in base.live_owners().filter(|(_, one)| is_ahead(one.updated_timestamp, now)) {
        if !new.owners.contains_key(id)
            && let Some(removed) = result.owners.get_mut(id)
        {
            removed.updated_timestamp = OVERRULED;
        }
    }
    result
}

/// Returns `ring` with its future timestamps set to `now`, or `None` if it has none. The local clock must be known to
/// be right: one that is behind would make recent changes look old, so that readers skip data that they need.
#[must_use]
pub fn with_future_timestamps_reset(ring: &PartitionRingDesc, now: i64) -> Option<PartitionRingDesc> {
    let reset = |timestamp: &mut i64| {
        if is_ahead(*timestamp, now) {
            *timestamp = now;
        }
    };
    let mut result = ring.clone();
    for (number, one) in &ring.partitions {
        if is_ahead(one.state_timestamp.max(one.state_change_locked_timestamp), now)
            && let Some(partition) = result.partitions.get_mut(number)
        {
            reset(&mut partition.state_timestamp);
            reset(&mut partition.state_change_locked_timestamp);
        }
    }
    for (id, _) in ring.owners.iter().filter(|(_, one)| is_ahead(one.updated_timestamp, now)) {
        if let Some(owner) = result.owners.get_mut(id) {
            owner.updated_timestamp = now;
        }
    }
    (result != *ring).then_some(result)
}

/// Describes the future writes of a ring's live entries, as in `the lock of partition 3`.
pub(super) fn future_writes(ring: &PartitionRingDesc, now: i64) -> Vec<String> {
    let mut found = Vec::new();
    for (number, partition) in ring.live() {
        if is_ahead(partition.state_timestamp, now) {
            found.push(format!("the state of partition {number}"));
        }
        if is_ahead(partition.state_change_locked_timestamp, now) {
            found.push(format!("the lock of partition {number}"));
        }
    }
    let owners = ring.live_owners().filter(|(_, owner)| is_ahead(owner.updated_timestamp, now));
    found.extend(owners.map(|(id, _)| format!("owner {id}")));
    found
}

#[cfg(test)]
mod tests;
