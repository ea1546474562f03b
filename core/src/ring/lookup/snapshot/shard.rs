//! A tenant's shard of a ring.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::{ReplicationSet, Snapshot};
use crate::ring::lookup::operation::Operation;
use crate::ring::lookup::replication::{RingError, SelectedReplicas, Strategy};
use crate::ring::lookup::ring_instance::RingInstance;
use crate::ring::lookup::shuffle::{Request, ShardMembers};
use crate::ring::lookup::topology::Topology;

/// A subset of a ring's instances that divides all keys among itself. See [`Snapshot::shuffle_shard`]. It refers to its
/// [`Snapshot`] and is cheap to clone.
#[derive(Clone)]
pub struct Shard {
    snapshot: Arc<Snapshot>,
    part: Arc<ShardMembers>,
}

impl Snapshot {
    /// Returns a tenant's shard of `size` instances, or all of them if `size` is 0 or too large. With zone awareness,
    /// `size` is rounded up so that each zone contributes equally. Read-only instances are excluded.
    ///
    /// Every reader of the ring computes the same shard, including dskit's `ShuffleShard`. Adding or removing an
    /// instance changes at most one member, and a tenant's larger shard contains its smaller ones.
    ///
    /// The result is cached until the ring changes in more than heartbeats.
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
        self.shard(Request { tenant, size, lookback: None })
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
        let since = i64::try_from(now.saturating_sub(lookback).as_secs()).unwrap_or(i64::MAX);
        self.shard(Request { tenant, size, lookback: (!lookback.is_zero()).then_some((lookback, since)) })
    }

    fn shard(self: &Arc<Self>, request: Request<'_>) -> Shard {
        let layout = &*self.layout;
        let part = layout.shards.get(request, layout.options.zone_awareness, &layout.roster, &layout.topology);
        Shard { snapshot: self.clone(), part }
    }
}

impl Shard {
    /// Returns the healthy replicas of a key within the shard, like [`Snapshot::get`].
    ///
    /// # Errors
    /// Returns [`RingError`] if no instance in the shard has tokens, or too few replicas are healthy.
    pub fn get(&self, key: u32, op: Operation) -> Result<ReplicationSet, RingError> {
        self.choose(key, op).map(|chosen| self.set(chosen))
    }

    /// Like [`Shard::get`], with `strategy` deciding how many replicas must be healthy.
    ///
    /// # Errors
    /// As [`Shard::get`].
    pub fn get_with(&self, key: u32, op: Operation, strategy: Strategy) -> Result<ReplicationSet, RingError> {
        let chosen = self.snapshot.choose_healthy(self.topology(), key, op, strategy)?;
        Ok(self.set(chosen))
    }

    /// Returns instances that together hold all keys of the shard, like [`Snapshot::get_all`].
    ///
    /// # Errors
    /// Returns [`RingError`] if no instance in the shard has tokens, or so many are unhealthy that keys may be missing.
    pub fn get_all(&self, op: Operation) -> Result<ReplicationSet, RingError> {
        let Some(members) = &self.part.members else { return self.snapshot.get_all(op) };
        let members = members.iter().map(|number| (*number, self.snapshot.at(*number)));
        self.snapshot.choose_all(op, members).map(|chosen| self.set(chosen))
    }

    /// Returns the single instance responsible for a key within the shard, like [`Snapshot::owner`].
    #[must_use]
    pub fn owner(&self, key: u32, op: Operation) -> Option<&RingInstance> {
        self.owner_number(key, op).map(|number| self.snapshot.at(number))
    }

    pub(in crate::ring) fn owner_number(&self, key: u32, op: Operation) -> Option<u32> {
        let serves = |number| self.snapshot.health.serves(number, op);
        let any_serving = || (0..self.len()).any(|place| serves(self.number(place)));
        self.snapshot.first_serving(self.topology(), key, op, any_serving)
    }

    /// Iterates over the instances in id order.
    pub fn instances(&self) -> impl ExactSizeIterator<Item = &RingInstance> {
        (0..self.len()).map(|place| self.snapshot.at(self.number(place)))
    }

    /// Iterates over the instance ids in order.
    pub fn ids(&self) -> impl ExactSizeIterator<Item = &str> {
        self.instances().map(|one| &*one.id)
    }

    /// Returns `true` if the instance is in the shard.
    #[must_use]
    pub fn contains(&self, id: &str) -> bool {
        let roster = &self.snapshot.layout.roster;
        let Some((place, _)) = roster.find(id) else { return false };
        let members = self.part.members.as_ref();
        members.is_none_or(|members| members.binary_search_by_key(&place, |one| roster.place_of(*one) as usize).is_ok())
    }

    /// Returns the number of instances.
    #[must_use]
    pub fn len(&self) -> usize {
        self.part.members.as_ref().map_or(self.snapshot.instances().len(), |members| members.len())
    }

    /// Returns `true` if the shard has no instances.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the snapshot that this shard came from.
    #[must_use]
    pub fn snapshot(&self) -> &Arc<Snapshot> {
        &self.snapshot
    }

    pub(in crate::ring) fn choose(&self, key: u32, op: Operation) -> Result<SelectedReplicas, RingError> {
        match self.part.members {
            Some(_) => self.snapshot.choose_healthy(self.topology(), key, op, Strategy::Quorum),
            None => self.snapshot.choose(key, op),
        }
    }

    fn number(&self, place: usize) -> u32 {
        match &self.part.members {
            Some(members) => members[place],
            None => self.snapshot.layout.roster.number_at(place),
        }
    }

    fn set(&self, chosen: SelectedReplicas) -> ReplicationSet {
        ReplicationSet { snapshot: self.snapshot.clone(), chosen }
    }

    fn topology(&self) -> &Topology {
        let layout = &self.snapshot.layout;
        layout.shards.topology(&self.part, &layout.roster, &layout.options, &layout.topology)
    }
}

impl fmt::Debug for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.ids()).finish()
    }
}
