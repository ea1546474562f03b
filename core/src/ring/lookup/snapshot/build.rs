//! Builds snapshots, from scratch or incrementally from the previous one.

use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use smallvec::SmallVec;

use super::health::{self, Health, Times};
use super::{Layout, Snapshot, quorum};
use crate::ring::desc::{Desc, Instance};
use crate::ring::health::sightings::{NO_SIGHTINGS, Sightings};
use crate::ring::lookup::instance_table::{InstanceTable, is_visible, visible_instances};
use crate::ring::lookup::options::RingOptions;
use crate::ring::lookup::placement::Placement;
use crate::ring::lookup::shuffle::ShardCache;
use crate::ring::lookup::topology::Topology;
use crate::shared_map::Change;

impl Layout {
    /// Builds the indexes, reusing the unchanged parts of `before`.
    fn build(ring: &Desc, options: &RingOptions, before: Option<&Self>) -> Self {
        let table = match before {
            Some(before) => InstanceTable::of(ring, options, &before.table),
            None => InstanceTable::of(ring, options, &InstanceTable::default()),
        };
        let digest = match options.excluded_zones.is_empty() {
            true => ring.digest(),
            false => visible_instances(ring, options).fold(0, |sum: u128, (id, one)| sum.wrapping_add(one.digest(id))),
        };
        let topology = Topology::build(&table, options, before.map(|before| (&before.topology, &before.table)));
        let replicas = topology.settled(0).len();
        let spare = replicas.checked_sub(quorum(replicas, options));
        let shards = ShardCache::new(digest, topology.tokens());
        Self {
            options: options.clone(),
            table,
            topology,
            digest,
            spare,
            shards,
            shared_addresses: OnceLock::new(),
            turns: AtomicUsize::new(0),
        }
    }
}

impl Snapshot {
    /// Builds a snapshot from scratch. Heartbeats are evaluated at `health_at`, a time since the Unix epoch.
    #[must_use]
    pub fn build(ring: &Desc, options: &RingOptions, health_at: Duration) -> Self {
        let times = Times { health: health_at, clock: health_at };
        Self::evaluate(Arc::new(Layout::build(ring, options, None)), ring, times, &NO_SIGHTINGS)
    }

    /// Returns the rules that choose a key's replicas.
    #[inline]
    #[must_use]
    pub fn placement(&self) -> Placement {
        self.layout.topology.placement()
    }

    /// Builds a snapshot for a new value of the same ring or a new time, reusing this one. A heartbeat touches only its
    /// own instance. The indexes are updated only if an instance was added, removed or changed.
    #[doc(hidden)]
    #[must_use]
    pub fn with_health(&self, ring: &Desc, health_at: Duration) -> Self {
        self.with_times(ring, health_at, health_at, &NO_SIGHTINGS)
    }

    /// Like [`Snapshot::with_health`], for when `health_at` lags the wall `clock`, as during a store outage. Future
    /// timestamps are detected against `clock`, and `sightings` decides when each heartbeat counts as sent.
    #[doc(hidden)]
    #[must_use]
    pub fn with_times(&self, ring: &Desc, health_at: Duration, clock: Duration, sightings: &Sightings) -> Self {
        let times = Times { health: health_at, clock };
        let options = &self.layout.options;
        let mut beats: SmallVec<[(&str, i64); 8]> = SmallVec::new();
        for Change { key: id, before, after } in ring.changes_since(&self.ring) {
            let is_visible = |entry: &&Arc<Instance>| is_visible(entry, options);
            match (before.filter(is_visible), after.filter(is_visible)) {
                (None, None) => {}
                (Some(old), Some(new)) if old.same_known_content(new) => beats.push((&**id, new.timestamp)),
                _ => {
                    let layout = Layout::build(ring, options, Some(&self.layout));
                    return Self::evaluate(Arc::new(layout), ring, times, sightings);
                }
            }
        }
        self.beat(&beats, ring, times, sightings).unwrap_or_else(|| {
            let next = Self::evaluate(self.layout.clone(), ring, times, sightings);
            next.health.inherit_availability(&self.health);
            next
        })
    }

    /// Estimates the work to build a snapshot of `ring` from this one, in tokens to sort. Returns 0 if only heartbeats
    /// changed. Use it to decide whether to build on a latency-sensitive thread.
    #[doc(hidden)]
    #[must_use]
    pub fn tokens_to_arrange(&self, ring: &Desc) -> usize {
        /// Updating one token in a large ring costs as much as sorting this many in a full rebuild.
        const TOKEN_UPDATE_COST: usize = 100;
        let options = &self.layout.options;
        let mut gone = 0;
        let mut new = 0;
        for Change { before, after, .. } in ring.changes_since(&self.ring) {
            let is_visible = |one: &&Arc<Instance>| is_visible(one, options);
            let before = before.filter(is_visible);
            let after = after.filter(is_visible);
            if !before.zip(after).is_some_and(|(old, new)| old.same_known_content(new)) {
                gone += before.map_or(0, |one| one.tokens.len());
                new += after.map_or(0, |one| one.tokens.len());
            }
        }
        ((gone + new) * TOKEN_UPDATE_COST).min(self.layout.topology.tokens() + new)
    }

    /// Returns a new snapshot with the heartbeats in `beats`, given as instance id and timestamp. Returns `None` if all
    /// instances must be re-evaluated instead.
    fn beat(&self, beats: &[(&str, i64)], ring: &Desc, times: Times, sightings: &Sightings) -> Option<Self> {
        let plain = |(_, timestamp): &(&str, i64)| self.health.is_plain(*timestamp, times);
        let goes_on = times.clock >= self.times.clock
            && times.health >= self.times.health
            && self.next_health_change.is_none_or(|next| times.health < next)
            && sightings.revision() == self.sightings;
        if !goes_on || !self.health.is_plain(0, times) || !beats.iter().all(plain) {
            return None;
        }
        let mut health = self.health.clone();
        let mut next = self.next_health_change;
        let timeout = self.layout.options.heartbeat_timeout;
        for (id, timestamp) in beats {
            let end = sightings.sent_at(id, *timestamp).map(|sent| health::expiry_of(sent, timeout));
            let end = end.filter(|end| times.health < *end);
            // Usually all instances were healthy and this one still is, so the lookup by id can be skipped.
            if end.is_none() || !health.are_all_fresh() {
                let number = self.layout.table.number_of(id)?;
                if health.is_fresh(number) != end.is_some() {
                    Arc::make_mut(&mut health).change(number, self.at(number), end.is_some());
                }
            }
            // `next` may still be the expiry of the heartbeat that was just replaced. That only causes one extra check.
            next = next.into_iter().chain(end).min();
        }
        let layout = self.layout.clone();
        let ring = ring.clone();
        let sightings = self.sightings;
        Some(Self { layout, ring, health, times, next_health_change: next, sightings })
    }

    /// Evaluates the health of all instances.
    fn evaluate(layout: Arc<Layout>, ring: &Desc, times: Times, sightings: &Sightings) -> Self {
        let timestamps: Vec<i64> =
            visible_instances(ring, &layout.options).map(|(_, instance)| instance.timestamp).collect();
        let timeout = layout.options.heartbeat_timeout;
        let (health, next) =
            Health::evaluate(&layout.table, layout.topology.placement(), &timestamps, timeout, times, sightings);
        Self {
            layout,
            ring: ring.clone(),
            health: Arc::new(health),
            times,
            next_health_change: next,
            sightings: sightings.revision(),
        }
    }
}
