//! Handlers for replicated rows.

use std::sync::Arc;
use std::time::Duration;

use annulus_core::rows::model::error::{RowsError, RowsErrorKind};
use annulus_core::rows::procedures::Rows;
use annulus_core::rows_status::ShardSizes;
use futures_util::future::join_all;
use tokio::time::timeout;

use crate::actors::diagnostics::disclosure::Disclosure;
use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::http::response::{Response, json};
use crate::http::types::{LostDisks, RowSets, RowsHealth, RowsProgress, RowsStatus};
use crate::node::Node;

/// How long a request waits for a survey. A member that does not respond delays it, and the running one, by 2 s each.
const SURVEY_WAIT: Duration = Duration::from_secs(5);

/// How long a request waits for an operator's step. A step that cannot proceed fails earlier.
const STEP_WAIT: Duration = Duration::from_secs(20);

pub(crate) async fn list(call: Call) -> Result<Response, ApiError> {
    call.allow_only(&[])?;
    survey(call.node()).await;
    Ok(json(&RowSets { rows: statuses(call.node(), call.disclosure()) }))
}

pub(crate) async fn show(call: Call) -> Result<Response, ApiError> {
    let rows = named(&call)?;
    survey(call.node()).await;
    Ok(json(&disclosed(rows.status(), call.disclosure())))
}

pub(crate) async fn found(call: Call) -> Result<Response, ApiError> {
    let rows = writable(&call)?;
    step(&rows, rows.found(ShardSizes::default())).await
}

pub(crate) async fn accept_loss(call: Call) -> Result<Response, ApiError> {
    let rows = writable(&call)?;
    let LostDisks { disks } = serde_json::from_slice(&call.body).map_err(|error| {
        ApiError::bad_request(format!(r#"the body must be JSON such as {{"disks": ["DISK"]}}: {error}"#))
    })?;
    step(&rows, rows.accept_loss(&disks)).await
}

/// Runs a step that can be repeated. The fleet finishes it even if this request stops waiting.
async fn step(rows: &Rows, work: impl Future<Output = Result<(), RowsError>>) -> Result<Response, ApiError> {
    let finished = match timeout(STEP_WAIT, work).await {
        Ok(Err(error)) if error.kind() == RowsErrorKind::Refused => return Err(ApiError::conflict(error.to_string())),
        Ok(Err(error)) => return Err(ApiError::unavailable(error.to_string())),
        Ok(Ok(())) => true,
        Err(_) => false,
    };
    Ok(json(&RowsProgress { finished, status: rows.status() }))
}

/// Brings the status of all sets up to date.
pub(in crate::http) async fn survey(node: &Node) {
    let sets = node.rows();
    // The status reports by itself that surveys have stopped.
    let _ = timeout(SURVEY_WAIT, join_all(sets.iter().map(|rows| rows.fresh_status()))).await;
}

/// Returns the status of all sets as of their last survey.
pub(in crate::http) fn statuses(node: &Node, disclosure: Disclosure) -> Vec<RowsStatus> {
    node.rows().iter().map(|rows| disclosed(rows.status(), disclosure)).collect()
}

/// Hides the tenants' names, and the texts that can quote a row's key or an error of the application's store.
fn disclosed(mut status: RowsStatus, disclosure: Disclosure) -> RowsStatus {
    if !disclosure.hides_values() {
        return status;
    }
    let obstacle = status.change.as_mut().and_then(|change| change.obstacle.as_mut());
    let problems = status.members.iter_mut().filter_map(|member| member.problem.as_mut());
    let summary = (status.health != RowsHealth::Healthy).then_some(&mut status.summary);
    for text in problems.chain(obstacle).chain(summary).chain(status.not_ready.as_mut()) {
        *text = disclosure.text(std::mem::take(text));
    }
    status.shard_sizes.tenants.clear();
    status
}

fn writable(call: &Call) -> Result<Arc<Rows>, ApiError> {
    if call.node().is_observer() {
        return Err(ApiError::forbidden("this node is an observer (node.observer); use another node"));
    }
    named(call)
}

fn named(call: &Call) -> Result<Arc<Rows>, ApiError> {
    call.allow_only(&[])?;
    let ring = call.name("name");
    let name = call.name("rows");
    let mut others = Vec::new();
    for rows in call.node().rows() {
        let status = rows.status();
        if status.ring == ring && status.name == name {
            return Ok(rows);
        }
        others.push(format!("{} on ring {}", status.name, status.ring));
    }
    let others = if others.is_empty() { "none".to_owned() } else { others.join(", ") };
    Err(ApiError::not_found(format!(
        "this node does not run the rows {name:?} on ring {ring:?}; it runs: {others}. Use an instance or a gateway of \
         the service that has them"
    )))
}
