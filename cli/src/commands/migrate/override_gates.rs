//! `annulus migrate override`: lets a flip that the runtime file requests pass closed gates.

use std::collections::BTreeMap;
use std::process::ExitCode;

use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::client::{ApiResponse, Client, NodeArgs};
use crate::output::{Format, escape};

const PATH: &str = "/api/v1/migration/override";

#[derive(Deserialize)]
struct Overridden {
    blocked_by: Vec<String>,
}

#[derive(Serialize)]
struct Report {
    nodes: Vec<NodeResult>,
}

#[derive(Serialize)]
struct NodeResult {
    url: String,
    /// The gates that still block the node's flip.
    blocked_by: Vec<String>,
    error: Option<String>,
}

pub(super) async fn run(target: &NodeArgs, gates: &[(String, String)], output: Format) -> anyhow::Result<ExitCode> {
    let gates: BTreeMap<_, _> = gates.iter().cloned().collect();
    let body = json!({ "gates": gates }).to_string();

    // A node that fails must not keep the others on the old primary.
    let mut report = Report { nodes: Vec::new() };
    for client in target.write_clients()? {
        report.nodes.push(send(&client, body.clone()).await);
    }

    output.print(&report, || report.nodes.iter().map(NodeResult::line).collect::<String>())?;
    let all_flip = report.nodes.iter().all(|node| node.error.is_none() && node.blocked_by.is_empty());
    Ok(if all_flip { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn send(client: &Client, body: String) -> NodeResult {
    let url = client.url().to_owned();
    let response: anyhow::Result<ApiResponse<Overridden>> = client.request(Method::POST, PATH, Some(body)).await;
    match response {
        Ok(response) => NodeResult { url, blocked_by: response.blocked_by.clone(), error: None },
        Err(error) => NodeResult { url, blocked_by: Vec::new(), error: Some(format!("{error:#}")) },
    }
}

impl NodeResult {
    fn line(&self) -> String {
        let url = &self.url;
        match &self.error {
            Some(error) => format!("{url}: {error}\n"),
            None if self.blocked_by.is_empty() => format!("{url}: no gate blocks the flip any longer\n"),
            None => format!("{url}: the flip still waits for {}\n", escape(&self.blocked_by.join(", "))),
        }
    }
}
