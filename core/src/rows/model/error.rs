//! The errors that an application sees.

/// The reason why a call on replicated rows failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RowsErrorKind {
    /// No layout has been founded, or the founding has not finished.
    Unfounded,
    /// Too few members responded in time, or their disks failed or are full. A write may have reached some; repeat it.
    Unavailable,
    /// One row cannot be written or read. [`RowsError::is_invalid_request`] says whether the request is at fault.
    BadRow,
    /// The operator's request does not fit the state of the fleet, and has changed nothing.
    Refused,
}

/// The failure of a call on replicated rows. Its text names the cause.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct RowsError {
    kind: RowsErrorKind,
    text: String,
    is_invalid_request: bool,
}

impl RowsError {
    pub(crate) fn new(kind: RowsErrorKind, text: impl Into<String>) -> Self {
        Self { kind, text: text.into(), is_invalid_request: kind == RowsErrorKind::Refused }
    }

    pub(crate) fn of_invalid_request(self) -> Self {
        Self { is_invalid_request: true, ..self }
    }

    /// Returns `true` if the request itself is wrong, as with a row that is too large. A server then responds with the
    /// status 400. Any other error is a fault of the service, such as a damaged disk.
    #[must_use]
    pub const fn is_invalid_request(&self) -> bool {
        self.is_invalid_request
    }

    /// Returns the reason for the failure.
    #[must_use]
    pub const fn kind(&self) -> RowsErrorKind {
        self.kind
    }
}
