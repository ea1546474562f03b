//! A duration histogram for Prometheus metrics.
//!
//! All other metrics are computed from snapshots, but a histogram must record each observation as it happens. An
//! observation costs two atomic additions and takes no lock.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The default bucket upper bounds of the Prometheus clients, in seconds. An implicit last bucket holds the rest.
pub(crate) const REQUESTS: &[f64] = &[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// Counts durations in buckets.
#[derive(Debug)]
pub(crate) struct Histogram {
    /// The upper bounds of all buckets except the last, which is unbounded.
    ends: &'static [f64],
    buckets: Box<[AtomicU64]>,
    /// The sum of all observations in nanoseconds. 64 bits hold centuries.
    sum: AtomicU64,
}

/// A snapshot of a [`Histogram`].
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct HistogramSnapshot {
    /// Each bucket's upper bound in seconds and its non-cumulative count. The last bound is infinite.
    pub(crate) buckets: Vec<(f64, u64)>,
    /// The sum of all observations, in seconds.
    pub(crate) sum: f64,
    /// The number of observations.
    pub(crate) count: u64,
}

impl Histogram {
    pub(crate) fn new(ends: &'static [f64]) -> Self {
        Self { ends, buckets: (0..=ends.len()).map(|_| AtomicU64::new(0)).collect(), sum: AtomicU64::new(0) }
    }

    pub(crate) fn observe(&self, took: Duration) {
        let seconds = took.as_secs_f64();
        let bucket = self.ends.partition_point(|end| *end < seconds);
        if let Some(bucket) = self.buckets.get(bucket) {
            bucket.fetch_add(1, Ordering::Relaxed);
        }
        self.sum.fetch_add(u64::try_from(took.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    pub(crate) fn snapshot(&self) -> HistogramSnapshot {
        let ends = self.ends.iter().copied().chain([f64::INFINITY]);
        let buckets: Vec<_> =
            ends.zip(&self.buckets).map(|(end, count)| (end, count.load(Ordering::Relaxed))).collect();
        // Derived from the buckets, so that the count always matches them despite concurrent observations.
        let count = buckets.iter().map(|(_, count)| count).sum();
        HistogramSnapshot { buckets, sum: Duration::from_nanos(self.sum.load(Ordering::Relaxed)).as_secs_f64(), count }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_duration_is_in_the_first_bucket_that_it_fits() {
        let histogram = Histogram::new(&[0.5, 1.0]);
        for millis in [0, 500, 501, 1000, 1001, 9000] {
            histogram.observe(Duration::from_millis(millis));
        }
        let buckets = vec![(0.5, 2), (1.0, 2), (f64::INFINITY, 2)];
        assert_eq!(histogram.snapshot(), HistogramSnapshot { buckets, sum: 12.002, count: 6 });
        assert_eq!(Histogram::new(REQUESTS).snapshot().buckets.len(), REQUESTS.len() + 1);
    }
}
