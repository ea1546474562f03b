//! Uniform access to the entries of instance rings and partition rings.

use std::sync::Arc;

use crate::kv::Value;
use crate::ring::partition::{OwnerState, Partition, PartitionOwner, PartitionRingDesc, PartitionState};
use crate::ring::{Desc, Instance, InstanceState};

/// How far the timestamp of a LEAVING entry can be ahead of its writer's clock. Each state change adds a second.
const MAX_LEAVING_SKEW_SECS: u64 = 3;

/// The name of an entry within its ring.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, strum::Display)]
pub(crate) enum Id {
    #[strum(to_string = "{0:?}")]
    Instance(Arc<str>),
    #[strum(to_string = "partition {0}")]
    Partition(i32),
    #[strum(to_string = "owner {0:?}")]
    Owner(Arc<str>),
}

/// An entry of a ring, which may be a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Entry {
    Instance(Arc<Instance>),
    Partition(Partition),
    Owner(PartitionOwner),
}

impl Entry {
    /// Returns the time that decides a merge, in Unix seconds.
    pub(crate) fn timestamp(&self) -> i64 {
        match self {
            Self::Instance(instance) => instance.timestamp,
            Self::Partition(partition) => partition.state_timestamp,
            Self::Owner(owner) => owner.updated_timestamp,
        }
    }

    /// Returns `false` for a tombstone.
    pub(crate) fn is_live(&self) -> bool {
        match self {
            Self::Instance(instance) => !instance.state.is_left(),
            Self::Partition(partition) => partition.state != PartitionState::Deleted,
            Self::Owner(owner) => owner.state != OwnerState::Deleted,
        }
    }

    /// Returns whether the entry is an instance in the LEAVING state.
    pub(crate) fn is_leaving(&self) -> bool {
        matches!(self, Self::Instance(instance) if instance.state == InstanceState::Leaving)
    }

    /// Returns whether the entries are equal apart from their heartbeat timestamps.
    pub(crate) fn same_content(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Instance(one), Self::Instance(other)) => one.same_known_content(other),
            _ => self == other,
        }
    }

    /// Returns whether the instance restarted between writing `earlier` and this entry. A restarted process that finds
    /// no entry takes its timestamp from its own clock, so the timestamp can be lower than the last one of the previous
    /// run.
    pub(crate) fn is_restart_of(&self, earlier: &Self) -> bool {
        let (Self::Instance(new), Self::Instance(old)) = (self, earlier) else { return false };
        let just_left = earlier.is_leaving()
            && !self.is_leaving()
            && old.timestamp.abs_diff(new.timestamp) <= MAX_LEAVING_SKEW_SECS;
        new.registered_timestamp > old.registered_timestamp || just_left
    }

    /// Returns a tombstone for this entry. It wins against entries up to and including `timestamp`.
    pub(crate) fn tombstone(&self, timestamp: i64) -> Self {
        match self {
            Self::Instance(instance) => Self::Instance(Arc::new(Instance { timestamp, ..instance.tombstone(0) })),
            Self::Partition(partition) => Self::Partition(Partition {
                state: PartitionState::Deleted,
                state_timestamp: timestamp,
                ..partition.clone()
            }),
            Self::Owner(owner) => Self::Owner(PartitionOwner {
                state: OwnerState::Deleted,
                updated_timestamp: timestamp,
                ..owner.clone()
            }),
        }
    }
}

/// An instance ring or a partition ring. Clones share structure.
#[derive(Clone, Debug)]
pub(crate) enum Ring {
    Instances(Desc),
    Partitions(PartitionRingDesc),
}

impl Ring {
    /// Returns `None` if the value is not a ring.
    pub(crate) fn of(value: &Value) -> Option<Self> {
        let instances = value.downcast_ref::<Desc>().cloned().map(Self::Instances);
        instances.or_else(|| value.downcast_ref::<PartitionRingDesc>().cloned().map(Self::Partitions))
    }

    /// Returns a ring that contains only this entry.
    pub(crate) fn with_only(id: &Id, entry: Entry) -> Self {
        let mut ring = match id {
            Id::Instance(_) => Self::Instances(Desc::default()),
            Id::Partition(_) | Id::Owner(_) => Self::Partitions(PartitionRingDesc::default()),
        };
        ring.set(id, Some(entry));
        ring
    }

    pub(crate) fn into_value(self) -> Value {
        match self {
            Self::Instances(ring) => Value::new(ring),
            Self::Partitions(ring) => Value::new(ring),
        }
    }

    pub(crate) fn get(&self, id: &Id) -> Option<Entry> {
        match (self, id) {
            (Self::Instances(ring), Id::Instance(id)) => ring.instances.get_shared(id).cloned().map(Entry::Instance),
            (Self::Partitions(ring), Id::Partition(id)) => ring.partitions.get(id).cloned().map(Entry::Partition),
            (Self::Partitions(ring), Id::Owner(id)) => ring.owners.get(id).cloned().map(Entry::Owner),
            _ => None,
        }
    }

    /// Replaces or removes an entry. Ignores an entry that belongs to the other kind of ring.
    pub(crate) fn set(&mut self, id: &Id, entry: Option<Entry>) {
        match (self, id, entry) {
            (Self::Instances(ring), Id::Instance(id), Some(Entry::Instance(new))) => {
                ring.instances.insert(id.clone(), new);
            }
            (Self::Instances(ring), Id::Instance(id), None) => _ = ring.instances.remove(id),
            (Self::Partitions(ring), Id::Partition(id), Some(Entry::Partition(new))) => {
                ring.partitions.insert(*id, new);
            }
            (Self::Partitions(ring), Id::Partition(id), None) => _ = ring.partitions.remove(id),
            (Self::Partitions(ring), Id::Owner(id), Some(Entry::Owner(new))) => _ = ring.owners.insert(id.clone(), new),
            (Self::Partitions(ring), Id::Owner(id), None) => _ = ring.owners.remove(id),
            _ => {}
        }
    }

    /// Returns each entry that differs between the rings, with `self` as the local ring.
    pub(crate) fn differences(&self, other: &Self) -> Vec<Difference> {
        let ids: Vec<Id> = match (self, other) {
            (Self::Instances(one), Self::Instances(other)) => {
                other.changes_since(one).map(|change| Id::Instance(change.key.clone())).collect()
            }
            (Self::Partitions(one), Self::Partitions(other)) => {
                let partitions =
                    other.partitions.changes_since(&one.partitions).map(|change| Id::Partition(*change.key));
                let owners = other.owners.changes_since(&one.owners).map(|change| Id::Owner(change.key.clone()));
                partitions.chain(owners).collect()
            }
            _ => Vec::new(),
        };
        let candidates = ids.into_iter().map(|id| Difference { local: self.get(&id), remote: other.get(&id), id });
        candidates.filter(|one| one.local != one.remote).collect()
    }
}

/// An entry's value in two copies of a ring.
pub(crate) struct Difference {
    pub(crate) id: Id,
    pub(crate) local: Option<Entry>,
    pub(crate) remote: Option<Entry>,
}
