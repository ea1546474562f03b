//! Merging of partition rings.
//!
//! A partition's state and its lock are separate last-writer-wins registers. An owner entry is a single register. For
//! writes in the same second, dskit keeps its local value unless the other is a removal, so two nodes can differ until
//! the next write. Annulus breaks the tie by content, which is arbitrary but the same on every node.
//!
//! Source: dskit de1ec7541c44, ring/partition_ring_model.go, `mergeWithTime`.

use std::sync::Arc;

use super::desc::{OwnerState, Partition, PartitionOwner, PartitionRingDesc, PartitionState};
use crate::clock::Now;
use crate::kv::Mergeable;
use crate::ring::protobuf::UnknownFields;
use crate::shared_map::{Change, SharedMap};

/// Maximum number of removed partitions and owners that are remembered after their tombstones expire. A partition keeps
/// its 2 KiB of tokens, which a dskit node takes only from the first entry that it receives.
const MAX_FORGOTTEN: usize = 1_000;

/// How to break a tie between two writes in the same second.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TieBreak {
    /// The greater value wins.
    Greater,
    /// A removal wins; otherwise the stored value stays.
    Dskit,
}

/// A write to one part of an entry. Writes compare by their fields, in this order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Write<T> {
    timestamp: i64,
    is_removal: bool,
    content: T,
}

impl TieBreak {
    /// Returns `true` if `theirs` wins.
    fn replaces<T: Ord>(self, theirs: Write<T>, ours: Write<T>) -> bool {
        match self {
            Self::Greater => theirs > ours,
            Self::Dskit => (theirs.timestamp, theirs.is_removal) > (ours.timestamp, ours.is_removal),
        }
    }

    /// Returns the merged partition, or `None` if it equals `ours`.
    fn partition(self, ours: &Partition, theirs: &Partition) -> Option<Partition> {
        let state = |one: &Partition| Write {
            timestamp: one.state_timestamp,
            is_removal: one.is_deleted(),
            content: one.state,
        };
        let lock = |one: &Partition| Write {
            timestamp: one.state_change_locked_timestamp,
            is_removal: false,
            content: one.state_change_locked,
        };
        let mut merged = ours.clone();
        if self.replaces(state(theirs), state(ours)) {
            merged.state = theirs.state;
            merged.state_timestamp = theirs.state_timestamp;
        }
        if self.replaces(lock(theirs), lock(ours)) {
            merged.state_change_locked = theirs.state_change_locked;
            merged.state_change_locked_timestamp = theirs.state_change_locked_timestamp;
        }
        if self == Self::Greater {
            // Tokens never change, so they differ only if a partition was created by hand.
            merged.tokens = ours.tokens.clone().max(theirs.tokens.clone());
            merged.unknown.join(&theirs.unknown);
        }
        (merged != *ours).then_some(merged)
    }

    fn owner(self, ours: &PartitionOwner, theirs: &PartitionOwner) -> bool {
        self.replaces(
            Write { timestamp: theirs.updated_timestamp, is_removal: theirs.is_deleted(), content: theirs },
            Write { timestamp: ours.updated_timestamp, is_removal: ours.is_deleted(), content: ours },
        )
    }

    /// Merges `theirs` into `ours` and returns the changed entries.
    fn merge(self, ours: &mut PartitionRingDesc, theirs: &PartitionRingDesc) -> PartitionRingDesc {
        let mut change = PartitionRingDesc::default();
        for Change { key, before, after } in theirs.partitions.changes_since(&ours.partitions) {
            let Some(theirs) = after else { continue };
            let merged = before.map_or_else(|| Some(theirs.clone()), |ours| self.partition(ours, theirs));
            if let Some(merged) = merged {
                change.partitions.insert(*key, merged);
            }
        }
        for Change { key, before, after } in theirs.owners.changes_since(&ours.owners) {
            if let Some(theirs) = after
                && before.map_or_else(|| self.accepts(theirs), |ours| self.owner(ours, theirs))
            {
                change.owners.insert(key.clone(), theirs.clone());
            }
        }
        ours.partitions.extend(change.partitions.iter().map(|(key, one)| (*key, one.clone())));
        ours.owners.extend(change.owners.iter().map(|(key, one)| (key.clone(), one.clone())));
        change.unknown = ours.unknown.join(&theirs.unknown).unwrap_or_default();
        change
    }

    /// Returns `true` if a merge accepts an owner entry that the local ring lacks. dskit compares such an entry with a
    /// zero-valued one.
    fn accepts(self, theirs: &PartitionOwner) -> bool {
        self == Self::Greater || theirs.updated_timestamp > 0 || (theirs.updated_timestamp == 0 && theirs.is_deleted())
    }
}

/// Merges `other` into `this` exactly as dskit's `PartitionRingDesc.Merge` does. Returns the change that dskit would
/// gossip, or `None` if nothing changed.
///
/// `local_cas` means that `other` is the result of a local compare-and-swap, so entries missing from it are removed at
/// `now` (Unix seconds). The default join, [`Mergeable`], differs only for writes in the same second.
pub fn merge_partitions_dskit(
    this: &mut PartitionRingDesc,
    other: &PartitionRingDesc,
    local_cas: bool,
    now: i64,
) -> Option<PartitionRingDesc> {
    let mut change = TieBreak::Dskit.merge(this, other);
    if local_cas {
        let gone: Vec<i32> =
            this.live().map(|(key, _)| key).filter(|key| !other.partitions.contains_key(key)).collect();
        for key in gone {
            if let Some(ours) = this.partitions.get_mut(&key) {
                ours.state = PartitionState::Deleted;
                ours.state_timestamp = now;
                change.partitions.insert(key, ours.clone());
            }
        }
        let gone = this.live_owners().map(|(key, _)| key.clone());
        let gone: Vec<Arc<str>> = gone.filter(|key| !other.owners.contains_key(&**key)).collect();
        for key in gone {
            if let Some(ours) = this.owners.get_mut(&*key) {
                ours.state = OwnerState::Deleted;
                ours.updated_timestamp = now;
                change.owners.insert(key, ours.clone());
            }
        }
    }
    (!Mergeable::is_empty(&change)).then_some(change)
}

impl Mergeable for PartitionRingDesc {
    fn join(&mut self, other: &Self, _: Now) -> Option<Self> {
        let change = TieBreak::Greater.merge(self, other);
        (!Mergeable::is_empty(&change)).then_some(change)
    }

    fn delta(&self, base: Option<&Self>, now: Now) -> Option<Self> {
        let nothing = Self::default();
        let base = base.unwrap_or(&nothing);
        let mut delta = Self::default();
        for Change { key, before, after } in self.partitions.changes_since(&base.partitions) {
            let changed = match (before, after) {
                (None, Some(new)) => Some(new.clone()),
                (Some(old), Some(new)) => TieBreak::Greater.partition(old, new),
                (Some(old), None) if !old.is_deleted() => {
                    let state_timestamp = now.unix_secs().max(old.state_timestamp.saturating_add(1));
                    Some(Partition { state: PartitionState::Deleted, state_timestamp, ..old.clone() })
                }
                // A missing tombstone is not a removal, because readers receive rings without tombstones.
                _ => None,
            };
            if let Some(changed) = changed {
                delta.partitions.insert(*key, changed);
            }
        }
        for Change { key, before, after } in self.owners.changes_since(&base.owners) {
            let changed = match (before, after) {
                (old, Some(new)) if old.is_none_or(|old| TieBreak::Greater.owner(old, new)) => Some(new.clone()),
                (Some(old), None) if !old.is_deleted() => {
                    let updated_timestamp = now.unix_secs().max(old.updated_timestamp.saturating_add(1));
                    Some(PartitionOwner { state: OwnerState::Deleted, updated_timestamp, ..old.clone() })
                }
                _ => None,
            };
            if let Some(changed) = changed {
                delta.owners.insert(key.clone(), changed);
            }
        }
        delta.unknown = base.unknown.clone().join(&self.unknown).unwrap_or_default();
        (!Mergeable::is_empty(&delta)).then_some(delta)
    }

    /// Returns partition numbers and owner ids. Each has a prefix, because an owner id can look like a number.
    fn content(&self) -> Vec<String> {
        let partitions = self.partitions.keys().map(|number| format!("partition {number}"));
        partitions.chain(self.owners.keys().map(|id| format!("owner {id}"))).collect()
    }

    fn changed_since(&self, earlier: &Self) -> Vec<String> {
        let partitions = self.partitions.changes_since(&earlier.partitions).filter(|one| one.before != one.after);
        let owners = self.owners.changes_since(&earlier.owners).filter(|one| one.before != one.after);
        let partitions = partitions.map(|one| format!("partition {}", one.key));
        partitions.chain(owners.map(|one| format!("owner {}", one.key))).collect()
    }

    fn remove_tombstones(&mut self, before_unix_secs: Option<i64>) -> usize {
        let is_old = |date: i64| before_unix_secs.is_none_or(|before| date < before);
        let partitions = retain(&mut self.partitions, |one| !(one.is_deleted() && is_old(one.state_timestamp)));
        partitions + retain(&mut self.owners, |one| !(one.is_deleted() && is_old(one.updated_timestamp)))
    }

    fn forgotten(&self, earlier: Option<&Self>, before_unix_secs: Option<i64>) -> Option<Self> {
        let is_old = |date: i64| before_unix_secs.is_none_or(|before| date < before);
        let mut expired = Self { unknown: UnknownFields::default(), ..self.clone() };
        expired.partitions.retain(|_, one| one.is_deleted() && is_old(one.state_timestamp));
        expired.owners.retain(|_, one| one.is_deleted() && is_old(one.updated_timestamp));
        let mut removed = earlier.cloned().unwrap_or_default();
        TieBreak::Greater.merge(&mut removed, &expired);

        let partitions = removed.partitions.values().map(|one| one.state_timestamp);
        let mut dates: Vec<i64> = partitions.chain(removed.owners.values().map(|one| one.updated_timestamp)).collect();
        if let Some(last_dropped) = dates.len().checked_sub(MAX_FORGOTTEN + 1) {
            let cut = *dates.select_nth_unstable(last_dropped).1;
            removed.remove_tombstones(Some(cut.saturating_add(1)));
        }
        (!Mergeable::is_empty(&removed)).then_some(removed)
    }

    fn is_empty(&self) -> bool {
        self.partitions.is_empty() && self.owners.is_empty() && self.unknown.is_empty()
    }
}

/// Removes the entries that fail `keep` and returns their number.
fn retain<K: Ord + Clone, V: Clone>(map: &mut SharedMap<K, V>, keep: impl Fn(&V) -> bool) -> usize {
    let before = map.len();
    map.retain(|_, one| keep(one));
    before - map.len()
}

#[cfg(test)]
#[test]
fn changed_since_lists_only_modified_partitions_and_owners() {
    let partitions = (0..100).map(|number| (number, Partition::default())).collect();
    let earlier = PartitionRingDesc { partitions, ..PartitionRingDesc::default() };
    let mut ring = earlier.clone();
    ring.partitions.remove(&7);
    ring.owners.insert("a".into(), PartitionOwner::default());
    assert_eq!(ring.changed_since(&earlier), ["partition 7", "owner a"]);
}
