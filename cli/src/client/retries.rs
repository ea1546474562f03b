//! Repeats a request while the node's store is overloaded or briefly unavailable.

use std::time::Duration;

use annulus_core::backoff::Backoff;
use reqwest::StatusCode;

use super::NodeError;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(30));

/// Returns the first result of `send` other than status 503, or else the result of the last of the `retries`.
pub(crate) async fn with_backoff<T, F: Future<Output = anyhow::Result<T>>>(
    retries: u32,
    send: impl Fn() -> F,
) -> anyhow::Result<T> {
    let mut failures = 0;
    loop {
        match send().await {
            Err(error) if NodeError::has_status(&error, StatusCode::SERVICE_UNAVAILABLE) && failures < retries => {}
            response => return response,
        }

        failures += 1;
        tokio::time::sleep(BACKOFF.delay_after(failures)).await;
    }
}
