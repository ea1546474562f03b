//! Handlers for cluster label status and label change plans.

use annulus_core::wire::Label;

use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::http::response::{Response, json};

pub(crate) async fn status(call: Call) -> Result<Response, ApiError> {
    let status = call.node().labels();
    let status =
        status.ok_or_else(|| ApiError::not_found("this node's store is not memberlist, so the node has no label"));
    Ok(json(&status?))
}

pub(crate) async fn plan(call: Call) -> Result<Response, ApiError> {
    call.allow_only(&["to"])?;
    call.refuse_other_origins()?;
    let to = call.parameter("to").map(Label::new).transpose();
    let to = to.map_err(|error| ApiError::bad_request(error.to_string()))?;
    let plan = call.node().plan_label(to).await;
    Ok(json(&plan.map_err(|error| ApiError::conflict(error.to_string()))?))
}
