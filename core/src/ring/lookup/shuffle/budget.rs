//! Accounting for the memory of cached shards.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A number of bytes that counts towards a shared total until it is dropped.
#[derive(Debug)]
pub(super) struct Reservation {
    bytes: usize,
    total: Arc<AtomicUsize>,
}

impl Reservation {
    pub(super) fn new(total: &Arc<AtomicUsize>, bytes: usize) -> Self {
        total.fetch_add(bytes, Ordering::Relaxed);
        Self { bytes, total: total.clone() }
    }

    /// Returns `None` if the total would exceed `limit`.
    pub(super) fn within(total: &Arc<AtomicUsize>, bytes: usize, limit: usize) -> Option<Self> {
        let reservation = Self::new(total, bytes);
        (total.load(Ordering::Relaxed) <= limit).then_some(reservation)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
