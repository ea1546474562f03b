//! Lookup results, which either borrow their snapshot or keep it alive.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use super::Snapshot;
use crate::ring::lookup::operation::Operation;
use crate::ring::lookup::reference::SnapshotRef;
use crate::ring::lookup::replication::{RingError, SelectedReplicas};
use crate::ring::lookup::ring_instance::RingInstance;

/// The healthy instances that serve a key or a whole ring. Keeps its [`Snapshot`] alive.
#[derive(Clone)]
pub struct ReplicationSet {
    pub(in crate::ring) snapshot: SnapshotRef<Snapshot>,
    pub(in crate::ring) chosen: SelectedReplicas,
}

/// The healthy instances that serve a key. Like [`ReplicationSet`], but borrows the [`Snapshot`].
#[derive(Clone)]
pub struct Replicas<'a> {
    pub(in crate::ring) snapshot: &'a Snapshot,
    pub(in crate::ring) chosen: SelectedReplicas,
}

impl SnapshotRef<Snapshot> {
    /// Like [`Snapshot::get`], but moves this reference into the result.
    ///
    /// # Errors
    /// As [`Snapshot::get`].
    #[inline(always)]
    pub fn into_replicas(self, key: u32, op: Operation) -> Result<ReplicationSet, RingError> {
        let chosen = self.choose(key, op)?;
        Ok(ReplicationSet { snapshot: self, chosen })
    }

    /// Like [`Snapshot::owner`], but moves this reference into the result.
    #[inline]
    #[must_use]
    pub fn into_owner(self, key: u32, op: Operation) -> Option<Owner> {
        self.owner_number(key, op).map(|number| Owner { snapshot: self, number })
    }
}

impl ReplicationSet {
    /// Iterates over the instances in the order in which the lookup found them.
    #[inline]
    pub fn instances(&self) -> impl ExactSizeIterator<Item = &RingInstance> {
        self.chosen.instances(&self.snapshot)
    }

    /// Iterates over the instance ids.
    #[inline]
    pub fn ids(&self) -> impl ExactSizeIterator<Item = &str> {
        self.instances().map(|instance| &*instance.id)
    }

    /// Returns the number of instances.
    #[must_use]
    #[inline]
    pub fn len(&self) -> usize {
        self.chosen.members.len()
    }

    /// Returns `true` if the set has no instances.
    #[must_use]
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.chosen.members.is_empty()
    }

    /// Returns how many instances may fail without failing the operation.
    #[must_use]
    #[inline]
    pub fn max_errors(&self) -> usize {
        self.chosen.max_errors
    }

    /// Returns how many whole zones may fail without failing the operation. When non-zero, it replaces
    /// [`ReplicationSet::max_errors`]. It is set only for whole zone-aware rings or shards, and for partition owners.
    #[must_use]
    pub fn max_unavailable_zones(&self) -> usize {
        self.chosen.max_unavailable_zones
    }

    /// Returns a borrowed view of this set.
    #[must_use]
    pub fn replicas(&self) -> Replicas<'_> {
        Replicas { snapshot: &self.snapshot, chosen: self.chosen.clone() }
    }

    /// Returns the snapshot that this set came from.
    #[must_use]
    pub fn snapshot(&self) -> &Arc<Snapshot> {
        self.snapshot.as_arc()
    }
}

/// The instance returned by [`Snapshot::into_owner`]. Keeps its snapshot alive.
#[derive(Clone)]
pub struct Owner {
    pub(in crate::ring) snapshot: SnapshotRef<Snapshot>,
    pub(in crate::ring) number: u32,
}

impl Deref for Owner {
    type Target = RingInstance;

    #[inline]
    fn deref(&self) -> &RingInstance {
        self.snapshot.at(self.number)
    }
}

impl fmt::Debug for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        RingInstance::fmt(self, f)
    }
}

impl<'a> Replicas<'a> {
    /// Iterates over the instances in the order in which the lookup found them.
    #[inline]
    pub fn instances(&self) -> impl ExactSizeIterator<Item = &'a RingInstance> {
        self.chosen.instances(self.snapshot)
    }

    /// Iterates over the instance ids.
    #[inline]
    pub fn ids(&self) -> impl ExactSizeIterator<Item = &'a str> {
        self.instances().map(|instance| &*instance.id)
    }

    /// Returns the number of instances.
    #[must_use]
    #[inline]
    pub fn len(&self) -> usize {
        self.chosen.members.len()
    }

    /// Returns `true` if the set has no instances.
    #[must_use]
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.chosen.members.is_empty()
    }

    /// Returns how many instances may fail without failing the operation.
    #[must_use]
    #[inline]
    pub fn max_errors(&self) -> usize {
        self.chosen.max_errors
    }
}

impl SelectedReplicas {
    #[inline]
    fn instances<'a>(&self, ring: &'a Snapshot) -> impl ExactSizeIterator<Item = &'a RingInstance> + use<'a, '_> {
        self.members.iter().map(move |member| ring.at(*member))
    }

    fn show(&self, name: &str, ring: &Snapshot, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct(name)
            .field("ids", &self.instances(ring).map(|instance| &*instance.id).collect::<Vec<_>>())
            .field("max_errors", &self.max_errors)
            .field("max_unavailable_zones", &self.max_unavailable_zones)
            .finish()
    }
}

impl fmt::Debug for ReplicationSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.chosen.show("ReplicationSet", &self.snapshot, f)
    }
}

impl fmt::Debug for Replicas<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.chosen.show("Replicas", self.snapshot, f)
    }
}
