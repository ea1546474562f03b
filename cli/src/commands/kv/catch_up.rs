//! `annulus kv catch-up`: follows or ends a node's wait for the values in gossip.

use std::time::Duration;

use annulus::http::types::CatchUp;
use anyhow::bail;
use reqwest::Method;

use crate::client::{ApiResponse, NodeArgs};
use crate::output::log::print_stderr;
use crate::output::{Format, escape};

pub(super) const PATH: &str = "/api/v1/catch-up";

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Args)]
pub(crate) struct CatchUpArgs {
    /// Stop waiting, and accept the node's keys as complete. Missing keys then read as absent, and are lost once the
    /// members that have them stop. On a node that is not waiting, do the same as `annulus kv accept-loss`.
    #[arg(long)]
    skip: bool,
}

impl CatchUpArgs {
    pub(super) async fn run(self, target: &NodeArgs, output: Format) -> anyhow::Result<()> {
        let client = target.client()?;
        if self.skip {
            let status: ApiResponse<CatchUp> = client.request(Method::DELETE, PATH, None).await?;
            return output.print(&status, || accepted(&status) + "the node serves the keys that it has");
        }

        let mut shown = Vec::new();
        loop {
            let status: ApiResponse<CatchUp> = client.get(PATH).await?;
            if let Some(problem) = status.problems.first() {
                bail!("{}", escape(problem));
            }
            if status.waiting.is_empty() {
                return output.print(&status, || "the node has caught up".to_owned());
            }
            if shown != status.waiting {
                shown.clone_from(&status.waiting);
                print_stderr(&format!("catching up on {}", escape(&shown.join("; "))));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns a line for each loss that a request has accepted.
pub(super) fn accepted(status: &CatchUp) -> String {
    status.ended.iter().map(|doubt| format!("accepted: {}\n", escape(doubt))).collect()
}
