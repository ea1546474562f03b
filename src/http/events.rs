//! Handler for the node's event stream.

use super::call::Call;
use super::error::ApiError;
use super::response::Response;

pub(super) async fn list(call: Call) -> Result<Response, ApiError> {
    call.streams.begin(call.node(), call.node().events())
}
