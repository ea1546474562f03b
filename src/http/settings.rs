//! Handlers for the static and the runtime configuration.

use super::call::Call;
use super::error::ApiError;
use super::response::{Response, json};

/// Returns the configuration. Serialisation masks secrets.
pub(super) async fn config(call: Call) -> Result<Response, ApiError> {
    Ok(json(call.node().config()))
}

pub(super) async fn runtime_config(call: Call) -> Result<Response, ApiError> {
    match call.node().runtime_config() {
        Some(view) => Ok(json(&*view)),
        None => Err(ApiError::not_found("no runtime file is configured; set runtime_config.file")),
    }
}
