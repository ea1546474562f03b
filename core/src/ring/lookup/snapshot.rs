//! An immutable ring for lookups. Readers share one snapshot and never lock, read a clock or wait.
//!
//! The publisher creates a new snapshot ([`Snapshot::with_health`]) when the ring changes or a heartbeat expires
//! ([`Snapshot::next_health_change`]). Consecutive snapshots share unchanged data: the topology if only heartbeats
//! arrived, the health bits if none flipped, and all unchanged entries.
//!
//! Source: dskit de1ec7541c44, ring/ring.go, `findInstancesForKey`; ring/replication_strategy.go, `Filter`.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

mod availability;
mod build;
mod counts;
mod health;
mod results;
mod sets;
mod shard;
#[cfg(test)]
mod tests;

pub use self::availability::Availability;
pub use self::counts::InstanceCounts;
pub use self::health::Heartbeat;
use self::health::{Health, NextChange, Times};
pub use self::results::{Owner, Replicas, ReplicationSet};
pub use self::shard::Shard;
pub(in crate::ring) use self::shard::ShardView;
use super::instance_table::{InstanceTable, visible_instances};
use super::operation::Operation;
use super::options::{LookupStrategy, RingOptions};
use super::reference::SnapshotRef;
use super::replication::{RingError, SelectedReplicas, Strategy};
use super::ring_instance::RingInstance;
use super::shuffle::ShardCache;
use super::topology::{Members, Topology};
use crate::ring::desc::Desc;

/// Number of keys prefetched together: enough to keep memory busy while using little of the L1 cache.
const PREFETCH_BATCH: usize = 32;

/// An immutable view of a ring at one moment, for lookups. It omits tombstones and excluded zones.
#[derive(Debug)]
pub struct Snapshot {
    layout: Arc<Layout>,
    /// The source value, including heartbeats.
    ring: Desc,
    health: Arc<Health>,
    times: Times,
    next_health_change: NextChange,
    /// The revision of the [`Sightings`](crate::ring::Sightings) that this snapshot reflects.
    sightings: u64,
}

/// The part of a snapshot that heartbeats do not change.
#[derive(Debug)]
struct Layout {
    options: RingOptions,
    table: InstanceTable,
    topology: Topology,
    digest: u128,
    /// How many replicas of a key may fail when all are healthy and none extends the set.
    spare: Option<usize>,
    shards: ShardCache,
    /// The result of [`InstanceTable::shared_addresses`], computed on first use.
    shared_addresses: OnceLock<Vec<Vec<u32>>>,
    /// A counter that rotates the first instance called by minimised quorum requests.
    turns: AtomicUsize,
}

/// Returns the quorum size: a majority of the replicas or of the replication factor, whichever is larger. With a
/// replication factor of 1 the quorum is 1, or writes would fail while the owner joins or leaves.
#[inline]
fn quorum(replicas: usize, options: &RingOptions) -> usize {
    if options.replication_factor <= 1 && options.lookup_strategy != LookupStrategy::Dskit {
        return 1;
    }
    replicas.max(options.replication_factor.max(1)) / 2 + 1
}

impl Snapshot {
    /// Returns the healthy replicas of a key, requiring a majority ([`Strategy::Quorum`]). The result keeps the
    /// snapshot alive; [`Snapshot::replicas`] borrows it instead and is cheaper.
    ///
    /// Takes no lock, reads no clock, and does not allocate for sets of up to eight.
    ///
    /// # Errors
    /// Returns [`RingError`] if the ring is empty or too few replicas are healthy.
    #[inline]
    pub fn get(self: &Arc<Self>, key: u32, op: Operation) -> Result<ReplicationSet, RingError> {
        self.choose(key, op).map(|chosen| ReplicationSet { snapshot: self.clone().into(), chosen })
    }

    /// Like [`Snapshot::get`], with `strategy` deciding how many replicas must be healthy.
    ///
    /// # Errors
    /// As [`Snapshot::get`].
    #[doc(hidden)]
    pub fn get_with(
        self: &Arc<Self>,
        key: u32,
        op: Operation,
        strategy: Strategy,
    ) -> Result<ReplicationSet, RingError> {
        self.choose_with(key, op, strategy).map(|chosen| ReplicationSet { snapshot: self.clone().into(), chosen })
    }

    /// Like [`Snapshot::get`], but borrows the snapshot, which avoids updating a shared reference count.
    ///
    /// # Errors
    /// As [`Snapshot::get`].
    #[inline(always)]
    pub fn replicas(&self, key: u32, op: Operation) -> Result<Replicas<'_>, RingError> {
        self.choose(key, op).map(|chosen| Replicas { snapshot: self, chosen })
    }

    /// Returns the result of [`Snapshot::replicas`] for each key, in order. This is faster than separate calls if the
    /// ring exceeds the CPU caches (about 100 000 tokens).
    #[inline]
    pub fn replicas_of_each<'a>(
        &'a self,
        keys: &[u32],
        op: Operation,
    ) -> impl ExactSizeIterator<Item = Result<Replicas<'a>, RingError>> {
        self.prefetching(keys).map(
            #[inline(always)]
            move |key| self.replicas(key, op),
        )
    }

    /// Iterates over the keys, prefetching their index lines in groups.
    #[inline]
    pub(crate) fn prefetching(&self, keys: &[u32]) -> impl ExactSizeIterator<Item = u32> {
        keys.iter().enumerate().map(move |(place, key)| {
            if place % PREFETCH_BATCH == 0 {
                self.layout.topology.prefetch(&keys[place..keys.len().min(place + PREFETCH_BATCH)]);
            }
            *key
        })
    }

    /// Like [`Snapshot::get_with`], but borrows the snapshot.
    ///
    /// # Errors
    /// As [`Snapshot::get`].
    #[doc(hidden)]
    pub fn replicas_with(&self, key: u32, op: Operation, strategy: Strategy) -> Result<Replicas<'_>, RingError> {
        self.choose_with(key, op, strategy).map(|chosen| Replicas { snapshot: self, chosen })
    }

    /// Returns the healthy replicas of a key. Inlined into the caller's loop, so that the result can stay in registers.
    #[inline(always)]
    pub(crate) fn choose(&self, key: u32, op: Operation) -> Result<SelectedReplicas, RingError> {
        // Unwrap and rewrap the slow path's result. Returning it directly would force the fast path's result into the
        // same memory, where small stores followed by large loads stall the CPU.
        let chosen = match self.fast_lookup(key, op) {
            Some(chosen) => chosen,
            None => self.choose_with(key, op, Strategy::Quorum)?,
        };
        Ok(chosen)
    }

    /// The fast path for nearly all lookups: one index read, with all replicas healthy.
    #[inline(always)]
    fn fast_lookup(&self, key: u32, op: Operation) -> Option<SelectedReplicas> {
        let (replicas, width) = self.layout.topology.fast_lookup(key)?;
        self.if_all_serve(replicas, width, self.layout.spare?, op)
    }

    /// Returns the first `width` of the replicas from an index, unless one of them needs the slow path.
    #[inline(always)]
    fn if_all_serve(
        &self,
        replicas: [u32; 3],
        width: usize,
        max_errors: usize,
        op: Operation,
    ) -> Option<SelectedReplicas> {
        let [one, two, three] = replicas;
        let needs_slow_path = |number| self.health.needs_slow_path(number, op);
        if !self.health.is_stable(op) && (needs_slow_path(one) || needs_slow_path(two) || needs_slow_path(three)) {
            return None;
        }
        let members = Members::from_buf_and_len([one, two, three, 0, 0, 0, 0, 0], width);
        Some(SelectedReplicas { members, max_errors, max_unavailable_zones: 0 })
    }

    #[inline(never)]
    fn choose_with(&self, key: u32, op: Operation, strategy: Strategy) -> Result<SelectedReplicas, RingError> {
        if self.layout.topology.tokens() == 0 {
            return Err(RingError::Empty);
        }
        self.choose_healthy(&self.layout.topology.replicas(key, op), op, strategy)
    }

    /// Returns the single instance responsible for a key: its first healthy replica, or else the next healthy instance
    /// on the ring. The keys of a failed instance therefore have an owner even with a replication factor of 1, and all
    /// readers of the same ring agree on it. Returns `None` if no instance can serve `op`.
    ///
    /// Use this for work that any instance can take over. To locate stored data, use [`Snapshot::get`].
    #[inline]
    #[must_use]
    pub fn owner(&self, key: u32, op: Operation) -> Option<&RingInstance> {
        self.owner_number(key, op).map(|number| self.at(number))
    }

    /// Returns the first replica of a key, even if it is unhealthy. Replicas that `op` replaces with another instance,
    /// because they are joining or leaving, are skipped. Returns `None` if no replica is left.
    #[must_use]
    pub fn first_replica(&self, key: u32, op: Operation) -> Option<&RingInstance> {
        let replicas = self.layout.topology.replicas(key, op);
        replicas
            .into_iter()
            .map(|number| self.at(number))
            .find(|instance| !self.placement().extends(op, instance.state))
    }

    /// Like [`Snapshot::owner`], but consumes the `Arc` and returns an owned handle.
    #[must_use]
    pub fn into_owner(self: Arc<Self>, key: u32, op: Operation) -> Option<Owner> {
        SnapshotRef::from(self).into_owner(key, op)
    }

    #[inline]
    pub(crate) fn owner_number(&self, key: u32, op: Operation) -> Option<u32> {
        match self.layout.topology.fast_lookup(key) {
            Some(([first, ..], _)) if self.health.serves(first, op) => Some(first),
            _ => self.owner_after(key, op),
        }
    }

    #[inline(never)]
    fn owner_after(&self, key: u32, op: Operation) -> Option<u32> {
        let topology = &self.layout.topology;
        let serves = |number: &u32| self.health.serves(*number, op);
        let first = topology.settled(key).into_iter().find(serves);
        // The count avoids a futile walk of the whole ring.
        first.or_else(|| (self.health.count(op) > 0).then(|| topology.owners_after(key).find(serves))?)
    }

    /// Returns all instances in id order.
    #[must_use]
    pub fn instances(&self) -> &[RingInstance] {
        self.layout.table.instances()
    }

    /// Returns the instance with this id.
    #[must_use]
    pub fn instance(&self, id: &str) -> Option<&RingInstance> {
        self.layout.table.number_of(id).map(|number| self.at(number))
    }

    /// Returns the stored ring that this snapshot was built from, including tombstones and excluded zones.
    #[must_use]
    pub fn desc(&self) -> &Desc {
        &self.ring
    }

    /// Returns `true` if the instance's state serves `op` and its heartbeat was recent when the snapshot was built.
    #[must_use]
    pub fn is_healthy(&self, id: &str, op: Operation) -> bool {
        self.layout.table.number_of(id).is_some_and(|number| self.health.serves(number, op))
    }

    /// Returns the number of instances that are healthy for `op`.
    #[must_use]
    pub fn healthy_count(&self, op: Operation) -> usize {
        self.health.count(op)
    }

    /// Returns an instance's last heartbeat.
    #[doc(hidden)]
    #[must_use]
    pub fn heartbeat(&self, id: &str) -> Option<Heartbeat> {
        let (place, number) = self.layout.table.find(id)?;
        Some(self.judged(place, number, self.ring.instances.get(id)?.timestamp))
    }

    /// Iterates over all instances and their last heartbeats, in id order.
    #[doc(hidden)]
    pub fn heartbeats(&self) -> impl Iterator<Item = (&RingInstance, Heartbeat)> {
        let timestamps = visible_instances(&self.ring, &self.layout.options).map(|(_, instance)| instance.timestamp);
        let all = self.layout.table.numbered().zip(timestamps).enumerate();
        all.map(|(place, ((number, one), timestamp))| (one, self.judged(place, number, timestamp)))
    }

    /// Iterates over the instances whose heartbeat is beyond the allowed clock skew, with their timestamps in Unix
    /// seconds.
    pub fn dated_ahead(&self) -> impl ExactSizeIterator<Item = (&RingInstance, i64)> {
        let instances = self.health.ahead.iter().map(|place| &self.instances()[*place as usize]);
        instances.map(|one| (one, self.ring.instances.get(&*one.id).map_or(0, |entry| entry.timestamp)))
    }

    fn judged(&self, place: usize, number: u32, timestamp: i64) -> Heartbeat {
        let dated_ahead = self.health.ahead.binary_search(&(place as u32)).is_ok();
        Heartbeat { timestamp, fresh: self.health.is_fresh(number), dated_ahead }
    }

    /// Returns the lookup settings.
    #[must_use]
    pub fn options(&self) -> &RingOptions {
        &self.layout.options
    }

    /// Returns the time since the Unix epoch at which heartbeats were evaluated.
    #[must_use]
    pub fn health_at(&self) -> Duration {
        self.times.health
    }

    /// Returns `true` if most heartbeats are so far in the future that the local clock is probably behind.
    #[must_use]
    pub fn own_clock_behind(&self) -> bool {
        self.health.own_clock
    }

    /// Returns when the next instance becomes unhealthy unless a heartbeat arrives, on the clock of
    /// [`Snapshot::health_at`]. Returns `None` if all are already unhealthy.
    #[must_use]
    pub fn next_health_change(&self) -> Option<Duration> {
        self.next_health_change
    }

    /// Returns the ring's digest, which ignores heartbeats; see [`Desc::digest`].
    #[must_use]
    pub fn digest(&self) -> u128 {
        self.layout.digest
    }

    /// Returns each instance's fraction of the token space within its zone, so that each zone sums to 1. A contested
    /// token counts only for its owner.
    #[must_use]
    pub fn ownership(&self) -> Vec<(Arc<str>, f64)> {
        let widths = self.layout.topology.owned_widths();
        let share = |number: u32| widths[number as usize] as f64 / 2_f64.powi(32);
        self.layout.table.numbered().map(|(number, one)| (one.id.clone(), share(number))).collect()
    }

    /// Returns the number of zones, including those without tokens. The empty zone counts as one.
    #[must_use]
    pub fn zones(&self) -> usize {
        self.layout.topology.zone_count()
    }

    /// Returns `true` if both snapshots share their topology, and so differ at most in heartbeats.
    pub(crate) fn shares_layout_with(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.layout, &other.layout)
    }

    /// Returns the next value of the rotation counter.
    pub(crate) fn next_turn(&self) -> usize {
        self.layout.turns.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the instance with this number, which must be in use.
    #[inline]
    pub(crate) fn at(&self, number: u32) -> &RingInstance {
        self.layout.table.at(number)
    }

    /// Returns an instance's number.
    pub(crate) fn number_of(&self, id: &str) -> Option<u32> {
        self.layout.table.number_of(id)
    }

    /// Returns an exclusive upper bound on the numbers in use.
    pub(crate) fn numbers(&self) -> usize {
        self.layout.table.numbers()
    }

    /// Returns the instance with this number, if any.
    pub(crate) fn get_number(&self, number: u32) -> Option<&RingInstance> {
        self.layout.table.get(number)
    }

    /// Returns the tokens and the replicas of each key, regardless of health.
    pub(crate) fn topology(&self) -> &Topology {
        &self.layout.topology
    }
}
