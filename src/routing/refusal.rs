//! Error responses of the routing layers.

use bytes::Bytes;
use http::header::{CONTENT_TYPE, RETRY_AFTER};
use http::request::Parts;
use http::{HeaderValue, Response, StatusCode, Version};
use http_body_util::{BodyExt as _, Full};

use super::ForwardedBody;
use super::client::SendErrorKind;
use super::target::MISDIRECTED_HEADER;
use crate::actors::ring::watcher::route_counts::RouteOutcome;

/// The reason why a request was not served.
pub(super) struct Refusal {
    status: StatusCode,
    reason: String,
    pub(super) outcome: RouteOutcome,
}

impl Refusal {
    pub(super) fn new(status: StatusCode, reason: impl Into<String>) -> Self {
        Self { status, reason: reason.into(), outcome: RouteOutcome::Unanswered }
    }

    pub(super) fn unavailable(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, reason)
    }

    pub(super) fn overloaded(reason: impl Into<String>) -> Self {
        Self::unavailable(reason).counted_as(RouteOutcome::Overloaded)
    }

    pub(super) fn timeout() -> Self {
        Self::new(StatusCode::GATEWAY_TIMEOUT, "no owner of this request's key answered in time")
    }

    /// Returns a 502 for a request that no owner responded to. `failures` describes the failed attempts.
    pub(super) fn unanswered(failures: &str) -> Self {
        Self::new(StatusCode::BAD_GATEWAY, format!("no owner of this request's key answered: {failures}"))
    }

    /// Like [`Refusal::unanswered`], but returns a 503 if the `last` attempt reached another process than the owner.
    pub(super) fn after(last: SendErrorKind, failures: &str) -> Self {
        let refusal = Self::unanswered(failures);
        match last {
            SendErrorKind::Misdirected => Self { status: StatusCode::SERVICE_UNAVAILABLE, ..refusal },
            _ => refusal,
        }
    }

    pub(super) fn counted_as(self, outcome: RouteOutcome) -> Self {
        Self { outcome, ..self }
    }

    /// Returns a plain-text response, or a gRPC status for a gRPC request.
    pub(super) fn into_response(self, is_grpc: bool) -> Response<ForwardedBody> {
        let is_misdirected = self.outcome == RouteOutcome::Misdirected;
        let mut response = self.into_unmarked_response(is_grpc);
        if is_misdirected {
            response.headers_mut().insert(MISDIRECTED_HEADER, HeaderValue::from_static("1"));
        }
        response
    }

    fn into_unmarked_response(self, is_grpc: bool) -> Response<ForwardedBody> {
        let body = |text: String| Full::new(Bytes::from(text)).map_err(Into::into).boxed_unsync();
        if is_grpc {
            let mut response = Response::new(body(String::new()));
            let headers = response.headers_mut();
            headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
            headers.insert("grpc-status", HeaderValue::from_static(grpc_status(self.status)));
            if let Ok(message) = HeaderValue::try_from(grpc_message(&self.reason)) {
                headers.insert("grpc-message", message);
            }
            return response;
        }
        let mut response = Response::new(body(self.reason + "\n"));
        *response.status_mut() = self.status;
        if self.outcome == RouteOutcome::Overloaded {
            response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response
    }
}

/// Returns whether a request is a gRPC call. gRPC-Web calls are ordinary HTTP requests.
pub(super) fn is_grpc(head: &Parts) -> bool {
    let subtype = head.headers.get(CONTENT_TYPE).and_then(|value| value.as_bytes().strip_prefix(b"application/grpc"));
    head.version == Version::HTTP_2 && matches!(subtype, Some([] | [b'+' | b';', ..]))
}

fn grpc_status(status: StatusCode) -> &'static str {
    const DEADLINE_EXCEEDED: &str = "4";
    const INTERNAL: &str = "13";
    const UNAVAILABLE: &str = "14";
    match status {
        StatusCode::GATEWAY_TIMEOUT => DEADLINE_EXCEEDED,
        StatusCode::BAD_REQUEST => INTERNAL,
        _ => UNAVAILABLE,
    }
}

/// Percent-encodes `%` and all bytes outside printable ASCII, as the header `grpc-message` requires.
fn grpc_message(text: &str) -> String {
    let encode = |byte: u8| match byte {
        b' '..=b'~' if byte != b'%' => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    };
    text.bytes().map(encode).collect()
}
