//! Admission rules for partitions and owners received from other nodes.
//!
//! - **Future.** A [future write](super::future_timestamps) that loses against the stored one is counted as refused.
//! - **Removed.** After a tombstone expires, its entry can return only with a newer, valid write. Any other write comes
//!   from a node that was cut off, and the removal is gossiped again.

use super::desc::{PLACEHOLDER_TIMESTAMP, PartitionRingDesc};
use super::future_timestamps::{is_ahead, yielding_to};
use crate::kv::admission::{Admitted, Known, Refused};
use crate::kv::{Mergeable, Value};
use crate::ring::merge::admission::MAX_LISTED_IDS;

/// Filters a value that a peer sent. `now` is in Unix seconds.
pub(super) fn admit(incoming: Value, known: Known<'_>, now: i64) -> Admitted {
    let Some(ring) = incoming.downcast_ref::<PartitionRingDesc>() else { return incoming.into() };
    let nothing = PartitionRingDesc::default();
    let stored = known.value.and_then(Value::downcast_ref).unwrap_or(&nothing);
    let forgotten = known.forgotten.and_then(Value::downcast_ref).unwrap_or(&nothing);

    let mut ahead = yielding_to(ring, stored, now).changed_since(ring);
    let removals = missed_removals(ring, stored, forgotten, now);
    let refused = Refused {
        future: ahead.len() as u64,
        removed: (removals.partitions.len() + removals.owners.len()) as u64,
        ..Refused::default()
    };
    if refused.is_empty() {
        return incoming.into();
    }

    // The join ignores the future writes. They stay in the value, because a partition may also have a valid one.
    let mut admitted = ring.clone();
    admitted.partitions.retain(|number, _| !removals.partitions.contains_key(number));
    admitted.owners.retain(|id, _| !removals.owners.contains_key(id));
    ahead.truncate(MAX_LISTED_IDS);
    let reply = (refused.removed > 0).then(|| Value::new(removals));
    Admitted { value: Value::new(admitted), refused, ahead, reply }
}

/// Returns the `forgotten` tombstones that remove entries of `incoming`.
fn missed_removals(
    incoming: &PartitionRingDesc,
    stored: &PartitionRingDesc,
    forgotten: &PartitionRingDesc,
    now: i64,
) -> PartitionRingDesc {
    let loses = |written: i64, removed: i64| written <= removed || is_ahead(written, now);
    let mut removals = PartitionRingDesc::default();
    // An owner that has no tombstone creates its partition again with the placeholder.
    for (number, partition) in incoming.live().filter(|(_, one)| one.state_timestamp != PLACEHOLDER_TIMESTAMP) {
        if let Some(tombstone) = forgotten.partitions.get(&number)
            && loses(partition.state_timestamp, tombstone.state_timestamp)
            && !stored.partitions.contains_key(&number)
        {
            removals.partitions.insert(number, tombstone.clone());
        }
    }
    for (id, owner) in incoming.live_owners() {
        if let Some(tombstone) = forgotten.owners.get(id)
            && loses(owner.updated_timestamp, tombstone.updated_timestamp)
            && !stored.owners.contains_key(id)
        {
            removals.owners.insert(id.clone(), tombstone.clone());
        }
    }
    removals
}
