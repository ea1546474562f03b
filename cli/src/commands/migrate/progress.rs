//! Requests that read every key. They have no deadline while the node reports progress.

use std::time::Duration;

use annulus::internal::MigrationProgress;
use annulus_core::plural::count;
use reqwest::Method;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

use crate::client::{ApiResponse, Client};
use crate::output::escape;
use crate::output::log::print_stderr;

const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Longer than the node's own limit, because the node's error is more specific.
pub(super) const STALL_LIMIT: Duration = MigrationProgress::STALL_LIMIT.saturating_add(Duration::from_secs(30));

/// Requests `path`, and shows the node's progress on standard error meanwhile.
pub(super) async fn get<T: DeserializeOwned>(client: &Client, path: &str) -> anyhow::Result<ApiResponse<T>> {
    tokio::select! {
        response = client.request_untimed(Method::GET, path, None) => response,
        () = show_until_stalled(client) => Err(stall_error(client)),
    }
}

/// Returns the node's progress, or `None` if the node does not respond.
pub(super) async fn fetch(client: &Client) -> Option<MigrationProgress> {
    client.get::<MigrationProgress>("/api/v1/migration/progress").await.ok().map(|progress| *progress)
}

pub(super) fn stall_error(client: &Client) -> anyhow::Error {
    let limit = humantime::format_duration(STALL_LIMIT);
    anyhow::anyhow!("the node at {} reported no progress for {limit}", escape(client.url()))
}

async fn show_until_stalled(client: &Client) {
    let mut last = MigrationProgress::default();
    let mut changed = Instant::now();

    while changed.elapsed() < STALL_LIMIT {
        sleep(POLL_INTERVAL).await;
        if let Some(current) = fetch(client).await.filter(|current| *current != last) {
            show(&current);
            last = current;
            changed = Instant::now();
        }
    }
}

fn show(progress: &MigrationProgress) {
    let work = [
        ("measured", progress.inventory),
        ("restored", progress.restore),
        ("copied", progress.backfill),
        ("compared", progress.comparison),
    ];
    for (verb, progress) in work {
        if let Some(progress) = progress {
            print_stderr(&format!("annulus: {verb} {} of {}", progress.done, count(progress.total, "key")));
        }
    }
}
