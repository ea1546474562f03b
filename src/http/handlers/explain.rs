//! Handlers for the explanations of problem codes and alerts.

use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::http::response::{Response, json};
use crate::http::types::Explanation;
use crate::node::{Node, ProblemCode};

pub(crate) async fn list(_: Call) -> Result<Response, ApiError> {
    Ok(json(&Explanation::all()))
}

pub(crate) async fn show(call: Call) -> Result<Response, ApiError> {
    Ok(json(&find(call.node(), call.name("code"))?))
}

/// Returns the explanation of an alert, a built-in problem code, or a code that the application has raised on this
/// node.
pub(crate) fn find(node: &Node, code: &str) -> Result<Explanation, ApiError> {
    let (raised, _) = node.hub().problems().begun();
    if raised.contains_key(code) && ProblemCode::from_name(code).is_none() {
        return Ok(Explanation::of_application(code));
    }
    Explanation::find(code).map_err(|error| ApiError::not_found(error.to_string()))
}
