//! Adapts the workload to the machine. All nodes share its processors, so a fixed rate could ask for more than it has.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The workload runs at its full rate while writes take at most this long, in microseconds.
const QUICK_WRITE_MICROS: u64 = 5_000;

/// The factor by which the workload slows down at most.
const MAX_SLOWDOWN: u64 = 20;

/// Roughly the number of writes over which their duration is averaged.
const AVERAGED_WRITES: u64 = 8;

/// Stretches the workload's pauses in proportion to the time that writes take.
#[derive(Default)]
pub struct Pace {
    /// A moving average.
    write_micros: AtomicU64,
}

impl Pace {
    pub fn record_write(&self, took: Duration) {
        let micros = (took.as_micros() as u64).min(QUICK_WRITE_MICROS * MAX_SLOWDOWN);
        let average = |before: u64| (before * (AVERAGED_WRITES - 1) + micros) / AVERAGED_WRITES;
        self.write_micros.update(Ordering::Relaxed, Ordering::Relaxed, average);
    }

    /// Sleeps for `shortest` on a fast machine, and longer on a slow one.
    pub async fn pause(&self, shortest: Duration) {
        let slowdown = self.write_micros.load(Ordering::Relaxed) as f64 / QUICK_WRITE_MICROS as f64;
        tokio::time::sleep(shortest.mul_f64(slowdown.max(1.0))).await;
    }
}
