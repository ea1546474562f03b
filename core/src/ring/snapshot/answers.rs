//! The answers of a snapshot, which borrow it or keep it alive.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use super::Snapshot;
use crate::ring::replication::Chosen;
use crate::ring::ring_instance::RingInstance;

/// The healthy instances that serve a key, or a whole ring. It keeps the [`Snapshot`] it was taken from alive.
#[derive(Clone)]
pub struct ReplicationSet {
    pub(in crate::ring) snapshot: Arc<Snapshot>,
    pub(in crate::ring) chosen: Chosen,
}

/// The healthy instances that serve a key, as a [`ReplicationSet`] has them, borrowed from the [`Snapshot`].
#[derive(Clone)]
pub struct Replicas<'a> {
    pub(in crate::ring) snapshot: &'a Snapshot,
    pub(in crate::ring) chosen: Chosen,
}

impl ReplicationSet {
    /// The instances, in the order in which the ring found them.
    #[inline]
    pub fn instances(&self) -> impl ExactSizeIterator<Item = &RingInstance> {
        self.chosen.instances(&self.snapshot)
    }

    /// The ids of the instances.
    #[inline]
    pub fn ids(&self) -> impl ExactSizeIterator<Item = &str> {
        self.instances().map(|instance| &*instance.id)
    }

    /// How many instances.
    #[must_use]
    #[inline]
    pub fn len(&self) -> usize {
        self.chosen.members.len()
    }

    /// Whether there is none.
    #[must_use]
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.chosen.members.is_empty()
    }

    /// How many of the instances may fail with the whole still a success.
    #[must_use]
    #[inline]
    pub fn max_errors(&self) -> usize {
        self.chosen.max_errors
    }

    /// In how many zones all instances may fail with the whole still a success. Only sets of a whole, zone-aware ring
    /// have it; it takes the place of [`ReplicationSet::max_errors`].
    #[must_use]
    pub fn max_unavailable_zones(&self) -> usize {
        self.chosen.max_unavailable_zones
    }

    /// The same, borrowed.
    #[must_use]
    pub fn replicas(&self) -> Replicas<'_> {
        Replicas { snapshot: &self.snapshot, chosen: self.chosen.clone() }
    }

    /// The ring that this set was taken from.
    #[must_use]
    pub fn snapshot(&self) -> &Arc<Snapshot> {
        &self.snapshot
    }
}

/// The instance that [`Snapshot::owner`] names, with the snapshot that it is in.
#[derive(Clone)]
pub struct Owner {
    pub(in crate::ring) snapshot: Arc<Snapshot>,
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
    /// The instances, in the order in which the ring found them.
    #[inline]
    pub fn instances(&self) -> impl ExactSizeIterator<Item = &'a RingInstance> {
        self.chosen.instances(self.snapshot)
    }

    /// The ids of the instances.
    #[inline]
    pub fn ids(&self) -> impl ExactSizeIterator<Item = &'a str> {
        self.instances().map(|instance| &*instance.id)
    }

    /// How many instances.
    #[must_use]
    #[inline]
    pub fn len(&self) -> usize {
        self.chosen.members.len()
    }

    /// Whether there is none.
    #[must_use]
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.chosen.members.is_empty()
    }

    /// How many of the instances may fail with the whole still a success.
    #[must_use]
    #[inline]
    pub fn max_errors(&self) -> usize {
        self.chosen.max_errors
    }
}

impl Chosen {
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
