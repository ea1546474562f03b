//! `annulus migrate forget`: declares that a vanished node has stopped for good.

use std::process::ExitCode;

use reqwest::Method;
use serde_json::{Value, json};

use crate::client::{ApiResponse, Client};
use crate::output::{Format, escape};

const PATH: &str = "/api/v1/migration/forget";

pub(super) async fn run(client: &Client, id: &str, output: Format) -> anyhow::Result<ExitCode> {
    let body = json!({ "node": id }).to_string();
    let response: ApiResponse<Value> = client.request(Method::POST, PATH, Some(body)).await?;
    output.print(&response, || {
        format!(
            "{} is forgotten. Repair resumes once all nodes read the old store and the stores are equal\n\
             next: annulus migrate resolve\n",
            escape(id)
        )
    })?;
    Ok(ExitCode::SUCCESS)
}
