//! Takes the place of the handlers for replicated rows in a build without the feature `messages`.

use crate::actors::diagnostics::disclosure::Disclosure;
use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::http::response::{Response, json};
use crate::http::types::{RowSets, RowsStatus};
use crate::node::Node;

pub(crate) use self::{show as accept_loss, show as found};

pub(crate) async fn list(call: Call) -> Result<Response, ApiError> {
    call.allow_only(&[])?;
    Ok(json(&RowSets { rows: Vec::new() }))
}

pub(crate) async fn show(_: Call) -> Result<Response, ApiError> {
    Err(ApiError::not_found(
        "this node runs no replicated rows. Use an instance or a gateway of the service that has them",
    ))
}

pub(in crate::http) async fn survey(_: &Node) {}

pub(in crate::http) const fn statuses(_: &Node, _: Disclosure) -> Vec<RowsStatus> {
    Vec::new()
}
