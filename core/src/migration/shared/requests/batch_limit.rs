//! Adapts the number of keys in a bulk read to the speed of a store.
//!
//! A batch that times out does not show whether the store is slow or down. The next read therefore has a single key,
//! and batches grow again only while twice as many keys would still arrive in time.

use std::time::Instant;

use crate::kv::StoreError;

/// A read in flight.
#[derive(Clone, Copy, Debug)]
pub struct SentRead {
    /// The number of keys.
    pub keys: usize,
    /// When half of the timeout has passed.
    pub slow_at: Instant,
}

/// The most keys that one requester reads from one store in a request. There is no limit until a batch fails.
#[derive(Clone, Copy, Debug, Default)]
pub struct BatchLimit(Option<usize>);

impl BatchLimit {
    /// Returns the batch size for a store that accepts `max_batch` keys.
    #[must_use]
    pub fn size(self, max_batch: usize) -> usize {
        self.0.map_or(max_batch, |limit| limit.min(max_batch))
    }

    /// Handles a response. A quick one lets batches grow again.
    pub fn on_response(&mut self, read: SentRead, now: Instant) {
        if now < read.slow_at {
            self.0 = self.0.map(|limit| limit.max(read.keys.saturating_mul(2)));
        }
    }

    /// Handles an outage error, which is the last of `failures` in a row.
    pub fn on_failure(&mut self, read: SentRead, error: &StoreError, failures: u32, now: Instant) {
        if read.keys == 1 {
            return;
        }
        if now >= read.slow_at || matches!(error, StoreError::Timeout { .. }) {
            self.0 = Some(1);
        } else if failures > 1 {
            // One key may fail the whole request. A single rejection is more likely a rate limit, which smaller
            // requests would make worse.
            self.0 = Some(self.size(read.keys / 2));
        }
    }
}
