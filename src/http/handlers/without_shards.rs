//! Takes the place of the handlers for shard tables in a build without the feature `sharding`.

pub(crate) use self::{
    refuse as cancel_lease_move, refuse as drain, refuse as move_leases, refuse as pause_balancing, refuse as resume,
    refuse as resume_balancing,
};
use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::http::response::{Response, json};

pub(crate) async fn list(call: Call) -> Result<Response, ApiError> {
    if call.allow_only(&[]).is_err() {
        return refuse(call).await;
    }
    Ok(json(&serde_json::json!({ "node": call.node().id(), "tables": [] })))
}

pub(crate) async fn refuse(call: Call) -> Result<Response, ApiError> {
    Err(ApiError::not_found(format!(
        "node {} has no shard tables, because its program was built without the Cargo feature `sharding` of annulus",
        call.node().id()
    )))
}
