//! Handlers for liveness, readiness, the verdict, problems and metrics.

use std::time::Duration;

use ::http::StatusCode;
use ::http::header::ACCEPT;
use futures_util::FutureExt;
use tokio::time::timeout;

use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::http::response::{Response, buffered, json, text};
use crate::http::types::Problems;
use crate::node::{Exit, MetricsFormat, Node, Severity};

/// Returns the node's state as one word.
pub(crate) fn state(node: &Node) -> &'static str {
    match (ended(node), node.ready()) {
        (Some(Exit::Stopped), _) => "stopped",
        (Some(Exit::Failed { .. }), _) => "failed",
        (None, _) if node.is_leaving() => "leaving",
        (None, Ok(())) => "ready",
        (None, Err(_)) => "starting",
    }
}

/// Timeout for the node's thread to run a task. The node's own work never blocks it for more than a few milliseconds.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(3);

/// Liveness probe. Fails if the node has failed or hangs, because only a restart fixes that.
pub(crate) async fn live(call: Call) -> Result<Response, ApiError> {
    Ok(match timeout(LIVENESS_TIMEOUT, call.node().pulse()).await {
        Ok(Ok(()) | Err(Exit::Stopped)) => text("live"),
        Ok(Err(Exit::Failed { actor, cause })) => {
            unavailable(format!("the node has failed: {actor}: {}", call.disclosure().text(cause)))
        }
        Err(_) => unavailable(format!(
            "the node's thread has been blocked for {} s, so peers will see this node as dead; check for a codec that \
             blocks",
            LIVENESS_TIMEOUT.as_secs()
        )),
    })
}

pub(crate) async fn ready(call: Call) -> Result<Response, ApiError> {
    let disclosure = call.disclosure();
    let reasons = disclosure.describe_not_ready(call.node().ready().err().unwrap_or_default());
    let problems = disclosure.problems(call.node().problems());
    // List only warnings here, because problems of severity `not_ready` are already in `reasons`.
    let warnings = problems.into_iter().filter(|problem| problem.severity == Severity::Warning);
    // Omit the problems about the ring as a whole: this node's readiness response must not change because other
    // instances died.
    let of_ring = [
        ProblemCode::RingDegraded,
        ProblemCode::RingFailing,
        ProblemCode::TooFewInstances,
        ProblemCode::TooFewZones,
        ProblemCode::RowsDegraded,
        ProblemCode::RowsFailing,
    ]
    .map(ProblemCode::as_str);
    let warnings = warnings.filter(|problem| !of_ring.contains(&&*problem.code));
    let warnings: String = warnings.map(|problem| format!("\nwarning: {problem}")).collect();
    // Scripts read the first line, so warnings go after it.
    Ok(match reasons.as_slice() {
        [] => text(format!("ready{warnings}")),
        reasons => unavailable(reasons.join("\n") + &warnings),
    })
}

pub(crate) async fn problems(call: Call) -> Result<Response, ApiError> {
    let disclosure = call.disclosure();
    let problems = disclosure.problems(call.node().problems());
    Ok(json(&Problems { problems, verdict: call.node().verdict_with(disclosure) }))
}

pub(crate) async fn verdict(call: Call) -> Result<Response, ApiError> {
    Ok(json(&call.node().verdict_with(call.disclosure())))
}

pub(crate) async fn metrics(call: Call) -> Result<Response, ApiError> {
    let accepted: Vec<_> = call.headers().get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok()).collect();
    let format = MetricsFormat::accepted(&accepted.join(","));
    let mut page = String::new();
    let written = call.node().encode_metrics(&mut page, call.node().own_page(format));
    written.map_err(|error| ApiError::internal(error.to_string()))?;
    Ok(buffered(format.content_type(), page + format.end()))
}

fn unavailable(reason: String) -> Response {
    let mut response = text(reason);
    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    response
}

/// Returns the node's exit status, if it has ended.
fn ended(node: &Node) -> Option<Exit> {
    node.closed().now_or_never()
}
