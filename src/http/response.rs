//! Response types and the headers common to all responses.

use std::convert::Infallible;

use ::http::StatusCode;
use ::http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue, LOCATION, X_CONTENT_TYPE_OPTIONS};
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Frame;
use serde::Serialize;

use super::error::ApiError;
use super::types::Failure;

/// The body of a [`Response`]: either complete, or a stream of server-sent events. A stream ends when the node stops or
/// [`Api::close`](super::Api::close) is called.
pub type Body = UnsyncBoxBody<Bytes, Infallible>;

/// An HTTP response from the API.
pub type Response = ::http::Response<Body>;

impl From<ApiError> for Response {
    fn from(error: ApiError) -> Self {
        let mut response = json(&Failure { error: error.message });
        *response.status_mut() = error.status;
        response.headers_mut().extend(error.header);
        response
    }
}

const JSON: &str = "application/json";
const TEXT: &str = "text/plain; charset=utf-8";

pub(super) fn text(text: impl Into<Bytes>) -> Response {
    buffered(TEXT, text)
}

/// Serialises one of the [`types`](super::types) as a JSON response.
pub(super) fn json(value: &impl Serialize) -> Response {
    match serde_json::to_vec(value) {
        Ok(bytes) => buffered(JSON, bytes),
        Err(error) => ApiError::internal(format!("the response cannot be serialised as JSON: {error}")).into(),
    }
}

pub(super) fn buffered(content_type: &'static str, body: impl Into<Bytes>) -> Response {
    response(content_type, Full::new(body.into()).boxed_unsync())
}

pub(super) fn stream(content_type: &'static str, parts: impl Stream<Item = Bytes> + Send + 'static) -> Response {
    let mut response = response(content_type, StreamBody::new(parts.map(|part| Ok(Frame::data(part)))).boxed_unsync());
    // Without this header, nginx holds events back until its buffer is full.
    response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    response
}

fn response(content_type: &'static str, body: Body) -> Response {
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    // Forbid caching, because node state goes stale immediately. Forbid content sniffing, so that browsers never treat
    // untrusted values as HTML.
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Redirects after a form submission, so that "back" and "reload" do not repeat it.
pub(super) fn see_other(location: &str) -> Result<Response, ApiError> {
    let location = HeaderValue::try_from(location).map_err(|error| ApiError::internal(error.to_string()))?;
    let mut response = text("");
    *response.status_mut() = StatusCode::SEE_OTHER;
    response.headers_mut().insert(LOCATION, location);
    Ok(response)
}

/// Redirects to the mount point with a trailing slash, which the overview page's relative links need.
pub(super) fn redirect_to_directory(path: &str) -> Response {
    let name = path.rsplit('/').next().unwrap_or_default();
    let mut response = see_other(&format!("./{name}/")).unwrap_or_else(Response::from);
    *response.status_mut() = StatusCode::TEMPORARY_REDIRECT;
    response
}
