//! Decides how long a read of one key waits for a replica before it asks another.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The time while replicas respond quickly.
const SHORTEST: Duration = Duration::from_millis(3);

/// The longest reply that counts in full, so that one stall is soon forgotten.
const LONGEST_REPLY: Duration = Duration::from_millis(100);

/// The factor by which a reply must exceed the usual time. Asking sooner would add to the load of a busy fleet.
const FACTOR: u32 = 3;

/// The number of replies over which the usual time is averaged.
const REPLIES: u64 = 64;

/// The usual time of a reply to a get, in nanoseconds.
#[derive(Default)]
pub(super) struct Patience(AtomicU64);

impl Patience {
    pub(super) fn get(&self) -> Duration {
        (Duration::from_nanos(self.0.load(Ordering::Relaxed)) * FACTOR).max(SHORTEST)
    }

    /// Learns from a reply. Of concurrent calls, only one may count.
    pub(super) fn note(&self, took: Duration) {
        let usual = self.0.load(Ordering::Relaxed);
        self.0.store(usual - usual / REPLIES + took.min(LONGEST_REPLY).as_nanos() as u64 / REPLIES, Ordering::Relaxed);
    }
}
