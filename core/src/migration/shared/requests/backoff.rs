//! Retry delays.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::backoff::Backoff;
use crate::migration::model::config::MultiConfig;

/// A source of increasing retry delays.
pub(crate) trait RetryDelays {
    /// Returns the delay after `failures` consecutive failures.
    fn delay(&mut self, failures: u32) -> Duration;
}

/// Exponential backoff with jitter: 50 to 100 % of `min · 2ⁿ`, capped at `max`.
#[derive(Debug)]
pub(crate) struct JitteredBackoff {
    rng: SmallRng,
    backoff: Backoff,
}

impl JitteredBackoff {
    pub(crate) fn new(config: &MultiConfig) -> Self {
        let backoff = Backoff::new(config.retry_min, config.retry_max);
        Self { rng: SmallRng::seed_from_u64(config.seed), backoff }
    }

    /// Returns 50 to 100 % of `delay`.
    pub(crate) fn jitter(&mut self, delay: Duration) -> Duration {
        delay.mul_f64(self.rng.random_range(0.5..=1.0))
    }

    /// Returns the delay without jitter, so that keys that failed in one request are retried in one.
    pub(crate) fn fixed_delay(&self, failures: u32) -> Duration {
        self.backoff.delay_after(failures)
    }
}

impl RetryDelays for JitteredBackoff {
    fn delay(&mut self, failures: u32) -> Duration {
        self.jitter(self.fixed_delay(failures))
    }
}
