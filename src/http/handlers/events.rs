//! Handler for the node's event stream.

use futures_util::StreamExt as _;

use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::http::response::Response;

pub(crate) async fn list(call: Call) -> Result<Response, ApiError> {
    let disclosure = call.disclosure();
    let events = call.node().events().map(move |event| disclosure.event(event));
    call.shared.streams.begin(call.node(), events)
}
