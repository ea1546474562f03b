//! Sizes the calls to a store, so that a slow store does not look hung.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// The time that a call should take.
const TARGET: Duration = Duration::from_secs(1);

/// The number of rows in a call before any has been timed.
const FIRST_ROWS: usize = 32;

/// The factor by which a call may exceed the largest one that was timed.
const GROWTH: usize = 8;

/// The number of rows that a store handles within about [`TARGET`].
pub(super) struct Pace(AtomicUsize);

impl Pace {
    pub(super) const fn new() -> Self {
        Self(AtomicUsize::new(FIRST_ROWS))
    }

    pub(super) fn rows(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    /// Learns from a call. A small one that was quick enough says nothing about larger ones, and so lowers nothing.
    pub(super) fn note(&self, rows: usize, took: Duration) {
        let fitting = (rows as f64 * TARGET.div_duration_f64(took)) as usize;
        if took > 2 * TARGET {
            self.0.store(fitting.max(1), Ordering::Relaxed);
        } else {
            self.0.fetch_max(fitting.min(rows * GROWTH), Ordering::Relaxed);
        }
    }
}
