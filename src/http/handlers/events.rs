//! Handler for the node's event stream.

use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::http::response::Response;

pub(crate) async fn list(call: Call) -> Result<Response, ApiError> {
    call.shared.streams.begin(call.node(), call.node().events())
}
