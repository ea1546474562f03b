//! Handlers for the static and the runtime configuration.

use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::http::response::{Response, json};

/// Returns the configuration. Serialisation masks secrets.
pub(crate) async fn config(call: Call) -> Result<Response, ApiError> {
    Ok(json(call.node().config()))
}

pub(crate) async fn runtime_config(call: Call) -> Result<Response, ApiError> {
    match call.node().runtime_config() {
        Some(view) => Ok(crate::http::store_fields::json_with_stores(&call, &*view)),
        None => Err(ApiError::not_found("no runtime file is configured; set runtime_config.file")),
    }
}
