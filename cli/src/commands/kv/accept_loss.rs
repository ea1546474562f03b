//! `annulus kv accept-loss`: ends the cluster's doubts about its values, and its wait for missing disks.

use annulus::http::types::CatchUp;
use anyhow::ensure;
use reqwest::Method;

use super::catch_up::{PATH, accepted};
use crate::client::{ApiResponse, Client};
use crate::output::{Format, escape};

pub(super) async fn run(client: &Client, output: Format) -> anyhow::Result<()> {
    // On such a node, the same request would give up the keys that have not arrived.
    let status: ApiResponse<CatchUp> = client.get(PATH).await?;
    ensure!(
        status.waiting.is_empty(),
        "the node is catching up on {}. Wait with `annulus kv catch-up`, or use another node",
        escape(&status.waiting.join("; "))
    );

    let status: ApiResponse<CatchUp> = client.request(Method::DELETE, PATH, None).await?;
    output.print(&status, || if status.ended.is_empty() { "no loss is known".to_owned() } else { accepted(&status) })
}
