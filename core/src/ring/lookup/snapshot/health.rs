//! The health of a snapshot's instances, as one bit per instance number.
//!
//! Each instance sends a heartbeat every few seconds, and it rarely changes the instance's health. The next snapshot
//! then shares the same bits, and no other instance is visited.

use std::sync::OnceLock;
use std::time::Duration;

use super::Availability;
use crate::ring::health::sightings::Sightings;
use crate::ring::lookup::instance_table::InstanceTable;
use crate::ring::lookup::operation::Operation;
use crate::ring::lookup::placement::Placement;
use crate::ring::lookup::replication::{RingError, SelectedReplicas};
use crate::ring::lookup::ring_instance::RingInstance;
use crate::ring::merge::future_timestamps::{Horizon, MAX_CLOCK_SKEW, latest};

/// The times at which heartbeats are evaluated, both since the Unix epoch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Times {
    /// Decides which heartbeats have expired. Stops during a store outage.
    pub(super) health: Duration,
    /// Decides which heartbeats are in the future.
    pub(super) clock: Duration,
}

impl Times {
    fn clock_secs(self) -> i64 {
        i64::try_from(self.clock.as_secs()).unwrap_or(i64::MAX)
    }
}

/// An instance's last heartbeat and its evaluation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// The heartbeat's timestamp, in Unix seconds.
    pub timestamp: i64,
    /// Whether the heartbeat was recent when the snapshot was built.
    pub fresh: bool,
    /// Whether the timestamp is more than 30 minutes in the future. Such a heartbeat is not fresh. Always `false` if
    /// most of the ring's heartbeats are in the future, because the local clock is then assumed to be wrong.
    pub dated_ahead: bool,
}

/// The health of all instances at one moment.
#[derive(Clone, Debug)]
pub(super) struct Health {
    placement: Placement,
    fresh: Bits,
    /// By operation: the instances with a recent heartbeat and a state that serves it.
    serving: [Bits; Operation::ALL.len()],
    /// For each operation, the instances that need the slow path because they do not serve it or they extend its
    /// replica sets. `odd_count` holds how many there are.
    odd: [Bits; Operation::ALL.len()],
    odd_count: [usize; Operation::ALL.len()],
    /// The indices, in id order, of instances with future heartbeats.
    pub(super) ahead: Vec<u32>,
    /// Whether most heartbeats are in the future, which suggests that the local clock is wrong.
    pub(super) own_clock: bool,
    /// By operation: the whole-ring replication set, computed on first use.
    whole: [OnceLock<Result<SelectedReplicas, RingError>>; Operation::ALL.len()],
    /// The shares of the key space without a quorum, computed on first use.
    pub(super) availability: OnceLock<Availability>,
}

/// The health-clock time of the next health change if no heartbeat arrives.
pub(super) type NextChange = Option<Duration>;

impl Health {
    /// Evaluates the last heartbeats of all instances, given in id order.
    pub(super) fn evaluate(
        table: &InstanceTable,
        placement: Placement,
        timestamps: &[i64],
        timeout: Duration,
        times: Times,
        sightings: &Sightings,
    ) -> (Self, NextChange) {
        let horizon = Horizon::from_timestamps(timestamps.iter().copied(), times.clock_secs(), MAX_CLOCK_SKEW);
        let nobody = Bits::new(table.numbers());
        let mut health = Self {
            placement,
            fresh: nobody.clone(),
            serving: Operation::ALL.map(|_| nobody.clone()),
            odd: Operation::ALL.map(|_| nobody.clone()),
            odd_count: [0; Operation::ALL.len()],
            ahead: Vec::new(),
            own_clock: horizon.own_clock(),
            whole: Default::default(),
            availability: OnceLock::new(),
        };
        // How far the health clock lags the wall clock.
        let lag = times.clock.saturating_sub(times.health);
        let mut next: NextChange = None;
        for (place, ((number, instance), timestamp)) in (0_u32..).zip(table.numbered().zip(timestamps)) {
            let change = if horizon.is_ahead(*timestamp) {
                health.ahead.push(place);
                health.set(number, instance, false);
                // Re-evaluate when the timestamp comes within the allowed skew.
                let near = u64::try_from(*timestamp).map(Duration::from_secs).unwrap_or_default();
                Some(near.saturating_sub(MAX_CLOCK_SKEW).saturating_sub(lag))
            } else {
                let end = sightings.sent_at(&instance.id, *timestamp).map(|sent| expiry_of(sent, timeout));
                let end = end.filter(|end| times.health < *end);
                health.set(number, instance, end.is_some());
                end
            };
            next = next.into_iter().chain(change).min();
        }
        (health, next)
    }

    /// Returns `true` if this heartbeat can be evaluated alone, because neither it nor any other is in the future.
    pub(super) fn is_plain(&self, timestamp: i64, times: Times) -> bool {
        self.ahead.is_empty() && !self.own_clock && timestamp <= latest(times.clock_secs(), MAX_CLOCK_SKEW)
    }

    /// Returns the cached whole-ring replication set, computing it if needed.
    pub(super) fn whole(
        &self,
        op: Operation,
        choose: impl FnOnce() -> Result<SelectedReplicas, RingError>,
    ) -> &Result<SelectedReplicas, RingError> {
        self.whole[op as usize].get_or_init(choose)
    }

    /// Updates an instance's freshness and clears the cached results.
    pub(super) fn change(&mut self, number: u32, instance: &RingInstance, fresh: bool) {
        self.set(number, instance, fresh);
        self.whole = Default::default();
        self.availability = OnceLock::new();
    }

    /// Copies the cached availability from `before` if the same instances have recent heartbeats. `before` must have
    /// the same layout.
    pub(super) fn inherit_availability(&self, before: &Self) {
        if let Some(known) = before.availability.get().filter(|_| self.fresh.0 == before.fresh.0) {
            self.availability.get_or_init(|| *known);
        }
    }

    /// Records whether an instance's heartbeat is recent.
    fn set(&mut self, number: u32, instance: &RingInstance, fresh: bool) {
        self.fresh.set(number, fresh);
        for op in Operation::ALL {
            let serves = fresh && self.placement.serves(op, instance.state);
            self.serving[op as usize].set(number, serves);
            let odd = &mut self.odd[op as usize];
            let count = &mut self.odd_count[op as usize];
            let needs_slow_path = !serves || self.placement.extends(op, instance.state);
            *count = *count + usize::from(needs_slow_path) - usize::from(odd.get(number));
            odd.set(number, needs_slow_path);
        }
    }

    pub(super) fn is_fresh(&self, number: u32) -> bool {
        self.fresh.get(number)
    }

    /// Returns `true` if all heartbeats are recent. May return `false` if an instance has an unknown state.
    pub(super) fn are_all_fresh(&self) -> bool {
        // Every instance with a recent heartbeat serves `Reporting`.
        self.is_stable(Operation::Reporting)
    }

    /// Returns `true` if every instance serves the operation and none extends replica sets.
    #[inline]
    pub(super) fn is_stable(&self, op: Operation) -> bool {
        self.odd_count[op as usize] == 0
    }

    /// Returns `true` if the instance does not serve the operation or extends replica sets.
    #[inline]
    pub(super) fn needs_slow_path(&self, number: u32, op: Operation) -> bool {
        self.odd[op as usize].get(number)
    }

    /// Returns `true` if the instance serves the operation.
    #[inline]
    pub(super) fn serves(&self, number: u32, op: Operation) -> bool {
        self.serving[op as usize].get(number)
    }

    /// Returns the number of instances that serve the operation.
    pub(super) fn count(&self, op: Operation) -> usize {
        self.serving[op as usize].0.iter().map(|word| word.count_ones() as usize).sum()
    }
}

/// Returns when a heartbeat expires that was sent at that time.
pub(super) const fn expiry_of(sent: Duration, timeout: Duration) -> Duration {
    // A heartbeat exactly as old as the timeout is still recent.
    sent.saturating_add(timeout).saturating_add(Duration::from_nanos(1))
}

#[derive(Clone, Debug)]
struct Bits(Box<[u64]>);

impl Bits {
    fn new(len: usize) -> Self {
        Self(vec![0; len.div_ceil(64)].into())
    }

    #[inline]
    fn get(&self, number: u32) -> bool {
        self.0[number as usize / 64] >> (number % 64) & 1 == 1
    }

    fn set(&mut self, number: u32, on: bool) {
        let word = &mut self.0[number as usize / 64];
        let bit = 1 << (number % 64);
        *word = if on { *word | bit } else { *word & !bit };
    }
}
