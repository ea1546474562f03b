//! Limits the state in transit, so that a shard keeps serving until the network has room for it.
//!
//! The size of a state is known only after its shard has stopped. A node therefore stops a few shards first, and
//! expects the others to be of their mean size. Small states never fill the budget, so they wait for no peer.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::ShardMachine;
use super::handoff::Phase;
use crate::sharding::table::Peer;

/// The number of shards that stop at first, and the number that each finished stop adds.
const FIRST_STOPS: usize = 2;
const GROWTH: usize = 4;

/// A longer stop no longer delays other shards.
const SLOW_STOP: Duration = Duration::from_millis(250);

/// The bytes in transit may equal those delivered in this period, which is then about the pause of a shard.
const PERIOD: Duration = Duration::from_secs(2);
const MIN_BUDGET: usize = 2 << 20;

/// The progress of the current series of handoffs.
#[derive(Debug, Default)]
pub(super) struct Pace {
    stops: usize,
    last_stop: Option<Duration>,
    /// The number and the total size of the states that were handed over.
    states: usize,
    bytes: usize,
    /// The times and sizes of the deliveries of the last [`PERIOD`].
    delivered: VecDeque<(Duration, usize)>,
    /// The number of further shards that may stop in this step.
    room: usize,
    /// The successors that do not fetch their states.
    stalled: BTreeSet<Arc<str>>,
}

impl Pace {
    pub(super) const fn record_size(&mut self, bytes: usize) {
        self.states += 1;
        self.bytes = self.bytes.saturating_add(bytes);
    }

    pub(super) fn record_delivery(&mut self, now: Duration, bytes: usize) {
        self.delivered.push_back((now, bytes));
    }
}

impl ShardMachine {
    /// Computes how many shards may stop in this step.
    pub(super) fn update_pace(&mut self, now: Duration) {
        if self.config.message_port.is_none() {
            return;
        }
        let pace = &mut self.pace;
        if !self.slots.iter().any(|slot| slot.run.is_some() && slot.waiting_since.is_some()) {
            *pace = Pace::default();
        }

        pace.delivered.retain(|(at, _)| now < *at + PERIOD);
        let mut budget = pace.delivered.iter().map(|(_, bytes)| *bytes).fold(0, usize::saturating_add).max(MIN_BUDGET);
        pace.stalled.clear();
        for offer in self.states.offers.values() {
            let Some(to) = &offer.to else { continue };
            let active_at = self.partners.read_at(to).unwrap_or_default().max(offer.since);
            if now < active_at + self.config.handoff_timeout / 4 {
                budget = budget.saturating_sub(offer.in_transit());
            } else {
                pace.stalled.insert(to.clone());
            }
        }

        let phases = self.slots.iter().filter_map(|slot| Some(slot.run.as_ref()?.phase));
        let stopping = phases.filter(|phase| matches!(phase, Phase::Stopping(at) if now < *at + SLOW_STOP)).count()
            + self.drains.closed_since().filter(|at| now < *at + SLOW_STOP).count();
        let by_count = FIRST_STOPS + GROWTH * pace.stops.saturating_sub(stopping);
        let mean_size = pace.bytes / pace.states.max(1);
        pace.room = by_count.min(budget.div_ceil(mean_size.max(1))).saturating_sub(stopping);
    }

    /// Returns `true` if a shard may now stop in order to move to `target`, and counts that stop.
    pub(super) fn admit_stop(&mut self, now: Duration, shard: u32, target: &Peer) -> bool {
        let Some(claim) = self.participants.members.get(&target.id).map(|member| &member.claim) else { return true };
        if self.config.message_port.is_none() || claim.message_port().is_none() {
            return true;
        }

        // Without leases, a successor starts a shard by itself after the handoff timeout. Each release restarts that
        // time.
        let pace = &mut self.pace;
        let waiting_since = self.slots[shard as usize].waiting_since.max(pace.last_stop);
        let is_urgent =
            self.leases.is_none() && waiting_since.is_some_and(|since| now >= since + self.config.agreement_timeout());
        // A leave must still have room for the slowest stop, which takes half of the timeout, and for its fetch.
        let is_late = self.leaving_since.is_some_and(|since| now >= since + self.config.handoff_timeout * 9 / 20);
        let is_admitted = is_urgent || is_late || (pace.room > 0 && !pace.stalled.contains(&target.id));
        if is_admitted {
            pace.room = pace.room.saturating_sub(1);
            pace.stops += 1;
            pace.last_stop = Some(now);
        }
        is_admitted
    }
}
