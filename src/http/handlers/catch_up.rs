//! Handlers that show or end a node's wait for the values in gossip.

use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::http::response::{Response, json};
use crate::http::types::CatchUp;
use crate::node::Node;

pub(crate) async fn show(call: Call) -> Result<Response, ApiError> {
    call.allow_only(&[])?;
    Ok(json(&status(call.node())))
}

pub(crate) async fn skip(call: Call) -> Result<Response, ApiError> {
    call.allow_only(&[])?;
    let ended = call.node().skip_and_list_doubts().await;
    Ok(json(&CatchUp { ended, ..status(call.node()) }))
}

fn status(node: &Node) -> CatchUp {
    let mut status = CatchUp { waiting: Vec::new(), problems: Vec::new(), ended: Vec::new() };
    for scope in node.catch_up_status() {
        status.waiting.extend(scope.progress);
        status.problems.extend(scope.stalled.or(scope.incomplete));
    }
    status
}
