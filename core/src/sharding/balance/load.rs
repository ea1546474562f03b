//! Measures a shard's load.

use std::collections::VecDeque;
use std::time::Duration;

use crate::claims::Load;

/// The number of half rounds that a [`Window`] covers.
const BUCKETS: usize = 10;

/// A burst spans at most this many buckets, and exceeds all others by this factor.
const BURST_BUCKETS: usize = 3;
const BURST_FACTOR: u64 = 3;

/// The load of a running shard over the last five rounds. Unlike an exponential average, it forgets even an absurd
/// charge within that time.
#[derive(Debug)]
pub(in crate::sharding) struct Window {
    bucket_length: Duration,
    /// The finished buckets, oldest first.
    buckets: VecDeque<Load>,
    /// The start of the current bucket, and its load so far.
    since: Duration,
    amount: u64,
}

impl Window {
    /// Creates a window that continues from the load of the shard's previous run, if that is known.
    pub(in crate::sharding) fn new(now: Duration, round: Duration, previous: Option<Load>) -> Self {
        let buckets = previous.map(|load| [load; BUCKETS].into()).unwrap_or_default();
        Self { bucket_length: round / 2, buckets, since: now, amount: 0 }
    }

    pub(in crate::sharding) fn add(&mut self, now: Duration, amount: u64) {
        self.amount = self.amount.saturating_add(amount);
        let length = now.saturating_sub(self.since);
        if length < self.bucket_length {
            return;
        }

        if self.buckets.len() == BUCKETS {
            self.buckets.pop_front();
        }
        let per_minute = self.amount as f64 * 60.0 / length.as_secs_f64();
        self.buckets.push_back(Load::new(per_minute.round() as u64));
        self.since = now;
        self.amount = 0;
    }

    /// Returns the mean load, or `None` until the first bucket is finished.
    pub(in crate::sharding) fn mean(&self) -> Option<Load> {
        let mut loads: Vec<u64> = self.buckets.iter().map(|load| load.per_minute()).collect();
        flatten_burst(&mut loads);
        loads.iter().sum::<u64>().checked_div(loads.len() as u64).map(Load::new)
    }
}

/// Lowers a single burst that has ended to the highest other load. It would otherwise move shards in every round until
/// it leaves the window. A load that continues or recurs counts in full.
fn flatten_burst(loads: &mut [u64]) {
    let spans = (BURST_BUCKETS..loads.len()).map(|end| end - BURST_BUCKETS..end);
    let Some(burst) = spans.max_by_key(|span| loads[span.clone()].iter().sum::<u64>()) else { return };
    let usual = loads[..burst.start].iter().chain(&loads[burst.end..]).copied().fold(0, u64::max);
    for load in loads[burst].iter_mut().filter(|load| **load > BURST_FACTOR * usual) {
        *load = usual;
    }
}
