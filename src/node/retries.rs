//! Repeats a request of an operator's command while a store is overloaded or briefly unavailable.

use std::time::Duration;

use annulus_core::backoff::Backoff;
use tokio::time::{Instant, sleep};

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(30));

/// The retries of one request.
pub(crate) struct Retries {
    limit: u32,
    /// The time after which a failure is final.
    deadline: Option<Instant>,
    failures: u32,
}

impl Retries {
    pub(crate) const fn new(limit: u32) -> Self {
        Self { limit, deadline: None, failures: 0 }
    }

    /// Makes every failure final that occurs more than `time` from now.
    #[cfg(feature = "http")]
    pub(crate) fn within(self, time: Duration) -> Self {
        Self { deadline: Some(Instant::now() + time), ..self }
    }

    /// Returns the first result of `send` other than an error that `is_temporary`, or else the last one.
    pub(crate) async fn run<T, E, F: Future<Output = Result<T, E>>>(
        mut self,
        is_temporary: fn(&E) -> bool,
        mut send: impl FnMut() -> F,
    ) -> Result<T, E> {
        loop {
            match send().await {
                Err(error) if is_temporary(&error) && self.remain() => {}
                result => return result,
            }

            self.failures += 1;
            sleep(BACKOFF.delay_after(self.failures)).await;
        }
    }

    fn remain(&self) -> bool {
        self.failures < self.limit && self.deadline.is_none_or(|deadline| Instant::now() < deadline)
    }
}
