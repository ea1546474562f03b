//! An immutable ring for look-ups: readers share one, take no lock, read no clock and wait for nobody.
//!
//! Who publishes it ([`Snapshot::with_health`]) makes a new one when the ring value changes or an instance's heartbeat
//! runs out ([`Snapshot::next_health_change`]). The two share what did not change: the tokens and their replicas unless
//! something other than heartbeats arrived, the bits of the healthy unless one flipped, and of the ring value all but
//! the entries that are new.
//!
//! Source: dskit de1ec7541c44, ring/ring.go, `findInstancesForKey`; ring/replication_strategy.go, `Filter`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

mod answers;
mod build;
mod counts;
mod health;
mod sets;
mod shard;
#[cfg(test)]
mod tests;

pub use self::answers::{Owner, Replicas, ReplicationSet};
pub use self::counts::InstanceCounts;
pub use self::health::Heartbeat;
use self::health::{Health, NextChange, Times};
pub use self::shard::Shard;
use super::desc::Desc;
use super::operation::Operation;
use super::options::{LookupStrategy, RingOptions};
use super::replication::{Chosen, RingError, Strategy};
use super::ring_instance::RingInstance;
use super::roster::{Roster, shown};
use super::shuffle::Shards;
use super::topology::{Members, Topology};
use crate::shared_map::Cursor;

/// Keys whose lines of the index are fetched together: enough to keep memory busy, and a small part of the first cache.
const PREFETCHED: usize = 32;

/// A ring at one moment. Tombstones and excluded zones are not in it.
#[derive(Debug)]
pub struct Snapshot {
    circle: Arc<Circle>,
    /// The value that this was made of, with the heartbeats.
    ring: Desc,
    health: Arc<Health>,
    times: Times,
    next_health_change: NextChange,
    /// Which state of the [`Sightings`](super::Sightings) is in this.
    sightings: u64,
}

/// What stays the same while only heartbeats arrive.
#[derive(Debug)]
struct Circle {
    options: RingOptions,
    roster: Roster,
    topology: Topology,
    digest: u128,
    /// How many of the replicas of a key may fail for a quorum, when all serve and nobody comes or goes.
    spare: Option<usize>,
    shards: Shards,
    /// Who asks few of many begins with others each time.
    turns: AtomicUsize,
}

/// How many of so many replicas are a majority, at least of the replication factor. Where one copy is kept, one is
/// enough also while its instance comes or goes: otherwise nobody could write meanwhile.
fn quorum(replicas: usize, options: &RingOptions) -> usize {
    if options.replication_factor <= 1 && options.lookup_strategy != LookupStrategy::Dskit {
        return 1;
    }
    replicas.max(options.replication_factor.max(1)) / 2 + 1
}

impl Snapshot {
    /// The healthy replicas of a key, a majority of them at least ([`Strategy::Quorum`]). The answer keeps the
    /// snapshot; one that borrows it ([`Snapshot::replicas`]) costs less.
    ///
    /// Takes no lock, reads no clock, and does not allocate for sets of up to eight.
    ///
    /// # Errors
    /// [`RingError`] when the ring is empty or too few replicas are healthy.
    #[inline]
    pub fn get(self: &Arc<Self>, key: u32, op: Operation) -> Result<ReplicationSet, RingError> {
        self.choose(key, op).map(|chosen| ReplicationSet { snapshot: self.clone(), chosen })
    }

    /// [`Snapshot::get`] with another rule of how many replicas must be healthy.
    ///
    /// # Errors
    /// As [`Snapshot::get`].
    pub fn get_with(
        self: &Arc<Self>,
        key: u32,
        op: Operation,
        strategy: Strategy,
    ) -> Result<ReplicationSet, RingError> {
        self.choose_with(key, op, strategy).map(|chosen| ReplicationSet { snapshot: self.clone(), chosen })
    }

    /// What [`Snapshot::get`] answers, for whoever needs the snapshot for nothing else.
    ///
    /// # Errors
    /// As [`Snapshot::get`].
    #[inline]
    pub fn into_get(self: Arc<Self>, key: u32, op: Operation) -> Result<ReplicationSet, RingError> {
        let chosen = self.choose(key, op)?;
        Ok(ReplicationSet { snapshot: self, chosen })
    }

    /// What [`Snapshot::get`] answers, borrowed: no count that threads share is written.
    ///
    /// # Errors
    /// As [`Snapshot::get`].
    #[inline(always)]
    pub fn replicas(&self, key: u32, op: Operation) -> Result<Replicas<'_>, RingError> {
        self.choose(key, op).map(|chosen| Replicas { snapshot: self, chosen })
    }

    /// What [`Snapshot::replicas`] answers for each of these keys, in their order. Where the ring is larger than the
    /// processor's caches (some 100 000 tokens) this is quicker than asking one by one.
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

    /// These keys, each when what its look-up reads was fetched from memory together with that of its neighbours.
    #[inline]
    pub(super) fn prefetching(&self, keys: &[u32]) -> impl ExactSizeIterator<Item = u32> {
        keys.iter().enumerate().map(move |(place, key)| {
            if place % PREFETCHED == 0 {
                self.circle.topology.prefetch(&keys[place..keys.len().min(place + PREFETCHED)]);
            }
            *key
        })
    }

    /// What [`Snapshot::get_with`] answers, borrowed.
    ///
    /// # Errors
    /// As [`Snapshot::get`].
    pub fn replicas_with(&self, key: u32, op: Operation, strategy: Strategy) -> Result<Replicas<'_>, RingError> {
        self.choose_with(key, op, strategy).map(|chosen| Replicas { snapshot: self, chosen })
    }

    /// The healthy replicas of a key. It becomes a part of the caller's loop, where the answer need not pass through
    /// memory.
    #[inline(always)]
    pub(super) fn choose(&self, key: u32, op: Operation) -> Result<Chosen, RingError> {
        // What the long way answers is taken out of its result and put into ours. Returned as it is, it would be
        // written where a quick answer is as well: that one would then be stored in small pieces and at once be read in
        // large ones, for which a processor waits.
        let chosen = match self.glance(key, op) {
            Some(chosen) => chosen,
            None => self.choose_with(key, op, Strategy::Quorum)?,
        };
        Ok(chosen)
    }

    /// The way of nearly all look-ups: one look at the index, and nobody is ill.
    #[inline(always)]
    fn glance(&self, key: u32, op: Operation) -> Option<Chosen> {
        let ([one, two, three], width) = self.circle.topology.glance(key)?;
        let max_errors = self.circle.spare?;
        let is_odd = |number| self.health.is_odd(number, op);
        if !self.health.is_calm(op) && (is_odd(one) || is_odd(two) || is_odd(three)) {
            return None;
        }
        let members = Members::from_buf_and_len([one, two, three, 0, 0, 0, 0, 0], width);
        Some(Chosen { members, max_errors, max_unavailable_zones: 0 })
    }

    #[inline(never)]
    fn choose_with(&self, key: u32, op: Operation, strategy: Strategy) -> Result<Chosen, RingError> {
        self.choose_healthy(&self.circle.topology, key, op, strategy)
    }

    /// The one instance to ask for a key: the first of its replicas that serves, and where none does, the next one on
    /// the circle that does. So with a replication factor of 1 the keys of an instance that is gone have an owner as
    /// well, and all readers of the same ring name the same. `None` when nobody serves.
    ///
    /// This is for work that any instance can take over. Data is where it was written: use [`Snapshot::get`] for that.
    #[must_use]
    pub fn owner(&self, key: u32, op: Operation) -> Option<&RingInstance> {
        self.owner_number(key, op).map(|number| self.at(number))
    }

    /// The same, for whoever needs the snapshot for nothing else.
    #[must_use]
    pub fn into_owner(self: Arc<Self>, key: u32, op: Operation) -> Option<Owner> {
        self.owner_number(key, op).map(|number| Owner { snapshot: self, number })
    }

    #[inline]
    pub(super) fn owner_number(&self, key: u32, op: Operation) -> Option<u32> {
        match self.circle.topology.glance(key) {
            Some(([first, ..], _)) if self.health.serves(first, op) => Some(first),
            _ => self.owner_behind(key, op),
        }
    }

    #[inline(never)]
    fn owner_behind(&self, key: u32, op: Operation) -> Option<u32> {
        self.first_serving(&self.circle.topology, key, op, || self.health.count(op) > 0)
    }

    /// The first who serves, behind a key on this circle. `somebody`: whether anybody does, or all of it would be
    /// passed in vain.
    fn first_serving(
        &self,
        topology: &Topology,
        key: u32,
        op: Operation,
        somebody: impl FnOnce() -> bool,
    ) -> Option<u32> {
        let serves = |number: &u32| self.health.serves(*number, op);
        let first = topology.settled(key).into_iter().find(serves);
        first.or_else(|| somebody().then(|| topology.owners_behind(key).find(serves))?)
    }

    /// All instances, in the order of their ids.
    #[must_use]
    pub fn instances(&self) -> &[RingInstance] {
        self.circle.roster.instances()
    }

    /// One instance.
    #[must_use]
    pub fn instance(&self, id: &str) -> Option<&RingInstance> {
        self.circle.roster.number_of(id).map(|number| self.at(number))
    }

    /// The ring value that this was made of, tombstones and excluded zones included.
    #[must_use]
    pub fn desc(&self) -> &Desc {
        &self.ring
    }

    /// Whether an instance serves the operation: its heartbeat was recent when this was made, and its state fits.
    #[must_use]
    pub fn is_healthy(&self, id: &str, op: Operation) -> bool {
        self.circle.roster.number_of(id).is_some_and(|number| self.health.serves(number, op))
    }

    /// How many instances serve the operation.
    #[must_use]
    pub fn healthy_count(&self, op: Operation) -> usize {
        self.health.count(op)
    }

    /// The last heartbeat of an instance.
    #[must_use]
    pub fn heartbeat(&self, id: &str) -> Option<Heartbeat> {
        let (place, number) = self.circle.roster.find(id)?;
        Some(self.judged(place, number, self.ring.instances.get(id)?.timestamp))
    }

    /// All instances with their last heartbeats, in the order of their ids.
    pub fn heartbeats(&self) -> impl Iterator<Item = (&RingInstance, Heartbeat)> {
        let timestamps = shown(&self.ring, &self.circle.options).map(|(_, instance)| instance.timestamp);
        let all = self.circle.roster.numbered().zip(timestamps).enumerate();
        all.map(|(place, ((number, one), timestamp))| (one, self.judged(place, number, timestamp)))
    }

    /// The instances that are dated further ahead than clocks may differ, with their dates in Unix seconds.
    pub fn dated_ahead(&self) -> impl ExactSizeIterator<Item = (&RingInstance, i64)> {
        let instances = self.health.ahead.iter().map(|place| &self.instances()[*place as usize]);
        instances.map(|one| (one, self.ring.instances.get(&*one.id).map_or(0, |entry| entry.timestamp)))
    }

    fn judged(&self, place: usize, number: u32, timestamp: i64) -> Heartbeat {
        let dated_ahead = self.health.ahead.binary_search(&(place as u32)).is_ok();
        Heartbeat { timestamp, fresh: self.health.is_fresh(number), dated_ahead }
    }

    /// How the ring is read.
    #[must_use]
    pub fn options(&self) -> &RingOptions {
        &self.circle.options
    }

    /// The time since the Unix epoch by which heartbeats were judged.
    #[must_use]
    pub fn health_at(&self) -> Duration {
        self.times.health
    }

    /// Whether most instances are dated so far ahead of the clock that it is the clock that seems to be wrong.
    #[must_use]
    pub fn own_clock_behind(&self) -> bool {
        self.health.own_clock
    }

    /// When, on that clock, the next instance turns unhealthy if no heartbeat comes. `None` when all already are.
    #[must_use]
    pub fn next_health_change(&self) -> Option<Duration> {
        self.next_health_change
    }

    /// The fingerprint of everything but heartbeats; see [`Desc::digest`].
    #[must_use]
    pub fn digest(&self) -> u128 {
        self.circle.digest
    }

    /// Which part of the circle each instance owns, from 0 to 1, counted within its zone: the instances of one zone
    /// add up to 1. Contested tokens count for their owner only.
    #[must_use]
    pub fn ownership(&self) -> Vec<(Arc<str>, f64)> {
        let widths = self.circle.topology.owned_widths();
        let share = |number: u32| widths[number as usize] as f64 / 2_f64.powi(32);
        self.circle.roster.numbered().map(|(number, one)| (one.id.clone(), share(number))).collect()
    }

    /// How many zones there are among the instances, those without tokens included; having none counts as one.
    #[must_use]
    pub fn zones(&self) -> usize {
        self.circle.topology.zone_count()
    }

    /// Whether the two differ in heartbeats at most.
    pub(super) fn has_circle_of(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.circle, &other.circle)
    }

    /// Another number each time.
    pub(super) fn next_turn(&self) -> usize {
        self.circle.turns.fetch_add(1, Ordering::Relaxed)
    }

    /// Who has this number.
    #[inline]
    pub(super) fn at(&self, number: u32) -> &RingInstance {
        self.circle.roster.at(number)
    }

    /// The number of an instance.
    pub(super) fn number_of(&self, id: &str) -> Option<u32> {
        self.circle.roster.number_of(id)
    }

    /// The numbers in use are below this.
    pub(super) fn numbers(&self) -> usize {
        self.circle.roster.numbers()
    }

    /// Who has a number, if anybody has.
    pub(super) fn get_number(&self, number: u32) -> Option<&RingInstance> {
        self.circle.roster.get(number)
    }

    /// The tokens that somebody owns from one on, in order, with the numbers of their owners.
    pub(super) fn tokens_from(&self, first: u32) -> Cursor<'_, u32, u32> {
        self.circle.topology.tokens_from(first)
    }

    /// The replicas of a key, healthy or not.
    pub(super) fn all_replicas(&self, key: u32, op: Operation) -> Members {
        self.circle.topology.replicas(key, op)
    }

    /// The last key up to which both have the same replicas from this one on, as far as that is known without work.
    pub(super) fn shared_until(&self, other: &Self, key: u32, op: Operation) -> Option<u32> {
        self.circle.topology.shared_until(&other.circle.topology, key, op)
    }
}
