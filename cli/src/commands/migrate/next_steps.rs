//! The commands that the guided migration suggests next, for JSON output.

use annulus::http::types::GuideStatus;
use serde::Serialize;

use crate::client::Client;
use crate::output::Format;

pub(super) const GUIDE_PATH: &str = "/api/v1/migration/guide";

/// A command's JSON output, extended with the suggested next commands.
#[derive(Serialize)]
pub(crate) struct WithNextSteps<'a, T> {
    #[serde(flatten)]
    answer: &'a T,
    next_steps: Vec<String>,
}

/// Adds the next steps to JSON output. The list is empty if the node has no guided migration. Text output does not use
/// the list, so the request is skipped.
pub(crate) async fn with_next_steps<'a, T>(client: &Client, answer: &'a T, output: Format) -> WithNextSteps<'a, T> {
    let status = match output {
        Format::Json => client.get::<GuideStatus>(GUIDE_PATH).await.ok(),
        Format::Text => None,
    };
    WithNextSteps { answer, next_steps: status.map(|status| status.next_steps.clone()).unwrap_or_default() }
}
