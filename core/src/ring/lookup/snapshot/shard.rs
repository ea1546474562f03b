//! A tenant's shard of a ring.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::{ReplicationSet, Snapshot};
use crate::ring::lookup::operation::Operation;
use crate::ring::lookup::reference::SnapshotRef;
use crate::ring::lookup::replication::{RingError, SelectedReplicas, Strategy};
use crate::ring::lookup::ring_instance::RingInstance;
use crate::ring::lookup::shuffle::{CachedShard, Request};
use crate::ring::lookup::topology::ShardRing;

/// A subset of a ring's instances that divides all keys among itself. See [`Snapshot::shuffle_shard`]. It refers to its
/// [`Snapshot`] and is cheap to clone.
#[derive(Clone)]
pub struct Shard {
    snapshot: SnapshotRef<Snapshot>,
    cached: CachedShard,
}

/// A borrowed shard, on which the lookups of [`Shard`] and of partition shards are implemented.
#[derive(Clone, Copy)]
pub(in crate::ring) struct ShardView<'a> {
    snapshot: &'a Snapshot,
    /// `None` if the shard is the whole ring.
    members: Option<&'a [u32]>,
}

impl Snapshot {
    /// Returns a tenant's shard of `size` instances, or all of them if `size` is 0 or too large. With zone awareness,
    /// `size` is rounded up so that each zone contributes equally. Read-only instances are excluded.
    ///
    /// Every reader of the ring computes the same shard, including dskit's `ShuffleShard`. Adding or removing an
    /// instance changes at most one member, and a tenant's larger shard contains its smaller ones.
    ///
    /// The members of a limited number of shards are cached until the ring changes in more than heartbeats.
    ///
    /// ```
    /// # use annulus_core::ring::{Desc, Instance, Operation, RingOptions, Snapshot, key_hash};
    /// # use std::{sync::Arc, time::Duration};
    /// # let one = |number: u32| Instance { timestamp: 100, tokens: [number << 20].into(), ..Instance::default() };
    /// # let instances = (0..10).map(|number| (format!("n{number}").into(), one(number))).collect();
    /// # let desc = Desc { instances, ..Desc::default() };
    /// # let ring = Arc::new(Snapshot::build(&desc, &RingOptions::default(), Duration::from_secs(110)));
    /// let shard = ring.shuffle_shard("tenant-7", 4);
    /// assert_eq!(shard.len(), 4);
    /// let owners = shard.get(key_hash("series"), Operation::Write)?;
    /// assert!(owners.ids().all(|id| shard.contains(id)));
    /// # Ok::<(), annulus_core::ring::RingError>(())
    /// ```
    #[must_use]
    pub fn shuffle_shard(self: &Arc<Self>, tenant: &str, size: usize) -> Shard {
        SnapshotRef::from(self.clone()).into_shard(tenant, size)
    }

    /// Returns a tenant's shard with every instance that belonged to it within `lookback` before `now` (since the Unix
    /// epoch). Use it to read data written in that period, not for writes. Equivalent to dskit's
    /// `ShuffleShardWithLookback`.
    ///
    /// Past membership is inferred from registration times and read-only change times.
    #[must_use]
    pub fn shuffle_shard_with_lookback(
        self: &Arc<Self>,
        tenant: &str,
        size: usize,
        lookback: Duration,
        now: Duration,
    ) -> Shard {
        SnapshotRef::from(self.clone()).into_shard_with_lookback(tenant, size, lookback, now)
    }

    #[inline(always)]
    pub(in crate::ring) fn cached_shard(&self, request: Request<'_>) -> CachedShard {
        let layout = &*self.layout;
        layout.shards.get(request, layout.options.zone_awareness, &layout.table, &layout.topology)
    }

    /// Borrows a shard that this snapshot's [`Snapshot::cached_shard`] returned.
    #[inline]
    pub(in crate::ring) fn shard_view<'a>(&'a self, cached: &'a CachedShard) -> ShardView<'a> {
        ShardView { snapshot: self, members: self.layout.shards.members(cached) }
    }
}

impl SnapshotRef<Snapshot> {
    /// Like [`Snapshot::shuffle_shard`], but moves this reference into the shard.
    #[inline]
    #[must_use]
    pub fn into_shard(self, tenant: &str, size: usize) -> Shard {
        Shard { cached: self.cached_shard(Request::new(tenant, size)), snapshot: self }
    }

    /// Like [`Snapshot::shuffle_shard_with_lookback`], but moves this reference into the shard.
    #[must_use]
    pub fn into_shard_with_lookback(self, tenant: &str, size: usize, lookback: Duration, now: Duration) -> Shard {
        Shard { cached: self.cached_shard(Request::new(tenant, size).with_lookback(lookback, now)), snapshot: self }
    }
}

impl Shard {
    /// Returns the healthy replicas of a key within the shard, like [`Snapshot::get`].
    ///
    /// # Errors
    /// Returns [`RingError`] if no instance in the shard has tokens, or too few replicas are healthy.
    #[inline]
    pub fn get(&self, key: u32, op: Operation) -> Result<ReplicationSet, RingError> {
        self.choose(key, op).map(|chosen| self.set(chosen))
    }

    /// Like [`Shard::get`], with `strategy` deciding how many replicas must be healthy.
    ///
    /// # Errors
    /// As [`Shard::get`].
    #[doc(hidden)]
    pub fn get_with(&self, key: u32, op: Operation, strategy: Strategy) -> Result<ReplicationSet, RingError> {
        self.view().choose_with(key, op, strategy).map(|chosen| self.set(chosen))
    }

    /// Returns instances that together hold all keys of the shard, like [`Snapshot::get_all`].
    ///
    /// # Errors
    /// Returns [`RingError`] if no instance in the shard has tokens, or so many are unhealthy that keys may be missing.
    pub fn get_all(&self, op: Operation) -> Result<ReplicationSet, RingError> {
        let Some(members) = self.view().members else { return self.snapshot.clone().into_all(op) };
        let members = members.iter().map(|number| (*number, self.snapshot.at(*number)));
        self.snapshot.choose_all(op, members).map(|chosen| self.set(chosen))
    }

    /// Returns the single instance responsible for a key within the shard, like [`Snapshot::owner`].
    #[must_use]
    #[inline]
    pub fn owner(&self, key: u32, op: Operation) -> Option<&RingInstance> {
        self.view().owner_number(key, op).map(|number| self.snapshot.at(number))
    }

    /// Iterates over the instances in id order.
    pub fn instances(&self) -> impl ExactSizeIterator<Item = &RingInstance> {
        self.view().instances()
    }

    /// Iterates over the instance ids in order.
    pub fn ids(&self) -> impl ExactSizeIterator<Item = &str> {
        self.instances().map(|one| &*one.id)
    }

    /// Returns `true` if the instance is in the shard.
    #[must_use]
    pub fn contains(&self, id: &str) -> bool {
        let Some(number) = self.snapshot.number_of(id) else { return false };
        self.view().ring().is_none_or(|ring| ring.contains(number))
    }

    /// Returns the number of instances.
    #[must_use]
    pub fn len(&self) -> usize {
        self.view().len()
    }

    /// Returns `true` if the shard has no instances.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the snapshot that this shard came from.
    #[must_use]
    pub fn snapshot(&self) -> &Arc<Snapshot> {
        self.snapshot.as_arc()
    }

    #[inline(always)]
    pub(in crate::ring) fn choose(&self, key: u32, op: Operation) -> Result<SelectedReplicas, RingError> {
        let view = self.view();
        match view.members {
            Some(_) => view.choose_with(key, op, Strategy::Quorum),
            None => self.snapshot.choose(key, op),
        }
    }

    #[inline]
    fn set(&self, chosen: SelectedReplicas) -> ReplicationSet {
        ReplicationSet { snapshot: self.snapshot.clone(), chosen }
    }

    #[inline]
    fn view(&self) -> ShardView<'_> {
        self.snapshot.shard_view(&self.cached)
    }
}

impl<'a> ShardView<'a> {
    pub(in crate::ring) fn len(self) -> usize {
        self.members.map_or(self.snapshot.instances().len(), <[u32]>::len)
    }

    /// Iterates over the instances in id order.
    pub(in crate::ring) fn instances(self) -> impl ExactSizeIterator<Item = &'a RingInstance> {
        (0..self.len()).map(move |place| self.snapshot.at(self.number(place)))
    }

    #[inline]
    pub(in crate::ring) fn owner_number(self, key: u32, op: Operation) -> Option<u32> {
        match self.ring() {
            Some(ring) => ring.first_serving(key, |number| self.snapshot.health.serves(number, op)),
            None => self.snapshot.owner_number(key, op),
        }
    }

    #[inline(never)]
    fn choose_with(self, key: u32, op: Operation, strategy: Strategy) -> Result<SelectedReplicas, RingError> {
        let Some(ring) = self.ring() else { return self.snapshot.choose_with(key, op, strategy) };
        let replicas = ring.replicas(key, op);
        if replicas.is_empty() {
            return Err(RingError::Empty);
        }
        self.snapshot.choose_healthy(&replicas, op, strategy)
    }

    fn number(self, place: usize) -> u32 {
        match self.members {
            Some(members) => members[place],
            None => self.snapshot.layout.table.number_at(place),
        }
    }

    /// Returns the shard as a ring of its own, or `None` if it is the whole ring.
    #[inline]
    fn ring(self) -> Option<ShardRing<'a>> {
        let layout = &*self.snapshot.layout;
        Some(ShardRing { whole: &layout.topology, table: &layout.table, members: self.members? })
    }
}

impl fmt::Debug for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.ids()).finish()
    }
}
