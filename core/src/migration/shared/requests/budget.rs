//! Limits the rate of a node's background requests to each server.

use std::time::Instant;

use crate::migration::model::config::MultiConfig;
use crate::migration::model::config::side::Side;
use crate::rate::{Rate, TokenBucket};

/// The number of requests in a compare-and-swap: a read and a write.
pub(crate) const REQUESTS_PER_WRITE: usize = 2;

/// The request budgets of both stores.
///
/// Each kind of work pays after it has sent its requests, and then waits until the budget has covered them. Competing
/// work therefore takes turns.
#[derive(Debug, Default)]
pub(crate) struct Budget([TokenBucket; 2]);

impl Budget {
    /// Pays for `requests` to the store `side`. Returns when the payer may continue.
    pub(crate) fn spend(&mut self, config: &MultiConfig, side: Side, requests: usize, now: Instant) -> Instant {
        let Some(per_second) = config.request_rate_of(side) else { return now };
        let rate = Rate { per_second: per_second.into(), burst: per_second / 4 };
        let bucket = &mut self.0[side.index()];
        let wait = (0..requests).map(|_| bucket.acquire(now, rate)).max();
        now + wait.unwrap_or_default()
    }
}
