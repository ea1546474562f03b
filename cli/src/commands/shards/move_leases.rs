//! `annulus shards move-leases`: moves the leases of shard tables to another store.

use std::time::Duration;

use annulus::http::types::ShardTables;
use annulus::internal::format_duration;
use annulus::sharding::ShardingStatus;
use anyhow::{Context as _, ensure};
use clap::Args;
use reqwest::Method;
use tokio::time::{Instant, sleep};

use super::{Selection, parse_timeout, title};
use crate::client::{ApiResponse, Client, encode};
use crate::output::{Format, escape};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const CONTINUES: &str = "The move continues; repeat this command on any node to follow it, or use --cancel";

#[derive(Debug, Args)]
pub(super) struct MoveLeases {
    #[command(flatten)]
    selection: Selection,
    /// The destination, as kv.lease_stores names it.
    #[arg(long, value_name = "STORE", required_unless_present = "cancel")]
    to: Option<String>,
    /// Check that the move can begin, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Cancel an unfinished move.
    #[arg(long, conflicts_with_all = ["to", "dry_run"])]
    cancel: bool,
    /// Exit with 1 if the move has not finished after this time. The move continues.
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = parse_timeout)]
    timeout: Duration,
}

impl MoveLeases {
    pub(super) async fn run(self, client: &Client, output: Format) -> anyhow::Result<()> {
        let path = self.selection.path("/api/v1/shards/leases");
        let Some(to) = self.to.as_deref().filter(|_| !self.cancel) else {
            let response: ApiResponse<ShardTables> = client.request(Method::DELETE, &path, None).await?;
            return output.print(&response, || report(&response, ", and are not moving"));
        };
        let separator = if path.contains('?') { '&' } else { '?' };
        let path = format!("{path}{separator}to={}&dry_run={}", encode(to), self.dry_run);
        let begun: ApiResponse<ShardTables> = client.request(Method::PUT, &path, None).await?;
        if self.dry_run {
            return output.print(&begun, || report(&begun, &format!("; nothing blocks a move to {}", escape(to))));
        }
        let finished = self.follow(client, &begun, to).await?;
        output.print(&finished, || report(&finished, ", and no instance uses another lease store"))
    }

    /// Prints each change of the progress until the tables in `begun` have moved, and returns their status.
    async fn follow(&self, client: &Client, begun: &ShardTables, to: &str) -> anyhow::Result<ShardTables> {
        let deadline = Instant::now() + self.timeout;
        let path = self.selection.path("/api/v1/shards");
        let mut status = begun.clone();
        let mut shown = Vec::new();
        loop {
            let mut waits = Vec::new();
            for table in &status.tables {
                let leases = table.lease_stores.as_ref().with_context(|| format!("{} has stopped", title(table)))?;
                ensure!(!leases.stays_outside(to), "{}: the move was cancelled", title(table));
                if !leases.has_moved_to(to) {
                    waits.push(format!("{}: {}", title(table), escape(&leases.progress(to))));
                }
            }
            if waits.is_empty() {
                return Ok(status);
            }
            waits.iter().filter(|line| !shown.contains(*line)).for_each(|line| eprintln!("{line}"));
            shown = waits;
            ensure!(Instant::now() < deadline, "not finished after {}. {CONTINUES}", format_duration(self.timeout));
            sleep(POLL_INTERVAL).await;
            let lost = || format!("the node no longer reports the progress. {CONTINUES}");
            let latest: ApiResponse<ShardTables> = client.get(&path).await.with_context(lost)?;
            for table in &mut status.tables {
                let found = latest.tables.iter().find(|one| (&one.ring, &one.name) == (&table.ring, &table.name));
                table.clone_from(found.with_context(lost)?);
            }
        }
    }
}

/// Describes where a table's leases are, if the store is known.
pub(super) fn describe_lease_location(table: &ShardingStatus) -> Option<String> {
    let leases = table.lease_stores.as_ref()?;
    let moving = leases.moving_to.as_ref().map(|to| format!(", and are moving to {to} ({})", leases.progress(to)));
    Some(escape(&format!("the leases are in {}{}", leases.store.as_ref()?, moving.unwrap_or_default())))
}

fn report(status: &ShardTables, outcome: &str) -> String {
    let line = |table: &ShardingStatus| {
        let place =
            describe_lease_location(table).unwrap_or_else(|| "the leases are in a store without a name".to_owned());
        format!("{}: {place}{outcome}", title(table))
    };
    status.tables.iter().map(line).collect::<Vec<_>>().join("\n")
}
