//! API errors and their HTTP status codes.

use ::http::StatusCode;
use ::http::header::{HeaderName, HeaderValue};
use annulus_core::kv::{CodecError, StoreError};
use annulus_core::wire::KeyError;

use crate::node::KeyChangeError;

/// An API error. The message states what failed and what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ApiError {
    pub(super) status: StatusCode,
    pub(super) message: String,
    /// An extra header that the status requires, such as `Allow`.
    pub(super) header: Option<(HeaderName, HeaderValue)>,
}

impl ApiError {
    pub(super) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: message.into(), header: None }
    }

    pub(super) fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    pub(super) fn forbidden(message: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, message)
    }

    pub(super) fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, message)
    }

    pub(super) fn conflict(message: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, message)
    }

    pub(super) fn too_large(message: impl Into<String>) -> Self {
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, message)
    }

    pub(super) fn unprocessable(message: impl Into<String>) -> Self {
        Self::new(StatusCode::UNPROCESSABLE_ENTITY, message)
    }

    pub(super) fn internal(message: impl Into<String>) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    }

    pub(super) fn unavailable(message: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, message)
    }

    pub(super) fn with_header(self, name: HeaderName, value: HeaderValue) -> Self {
        Self { header: Some((name, value)), ..self }
    }
}

impl From<CodecError> for ApiError {
    fn from(error: CodecError) -> Self {
        match error.panicked() {
            Some(_) => Self::internal(error.to_string()),
            None => Self::unprocessable(error.to_string()),
        }
    }
}

impl From<StoreError> for ApiError {
    fn from(error: StoreError) -> Self {
        let status = match &error {
            StoreError::Unavailable { .. } | StoreError::Timeout { .. } | StoreError::Closed(_) => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            StoreError::Refused { .. } | StoreError::ReadOnly { .. } => StatusCode::FORBIDDEN,
            StoreError::TooLarge { .. } => StatusCode::PAYLOAD_TOO_LARGE,
            StoreError::Conflict { .. } | StoreError::Aborted(_) => StatusCode::CONFLICT,
            StoreError::Decode { .. } | StoreError::Type { .. } | StoreError::Unreadable { .. } => {
                StatusCode::UNPROCESSABLE_ENTITY
            }
            StoreError::NoCodec { .. } | StoreError::Absent { .. } => StatusCode::NOT_FOUND,
            // A panic in application code, or a variant added to the core crate later.
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, error.to_string())
    }
}

impl From<KeyChangeError> for ApiError {
    fn from(error: KeyChangeError) -> Self {
        let status = match error {
            KeyChangeError::Key(KeyError::Unknown) => StatusCode::NOT_FOUND,
            KeyChangeError::Closed | KeyChangeError::Interrupted => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::CONFLICT,
        };
        Self::new(status, error.to_string())
    }
}
