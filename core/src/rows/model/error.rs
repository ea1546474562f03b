//! The errors that an application sees.

/// The reason why a call on replicated rows failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RowsErrorKind {
    /// No layout has been founded, or the founding has not finished.
    Unfounded,
    /// Too few members responded in time, or their disks failed. A write may have reached some; repeat it.
    Unavailable,
    /// A row, a key or a tenant's name is too large, or a row cannot be encoded or decoded.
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
}

impl RowsError {
    pub(crate) fn new(kind: RowsErrorKind, text: impl Into<String>) -> Self {
        Self { kind, text: text.into() }
    }

    /// Returns the reason for the failure.
    #[must_use]
    pub const fn kind(&self) -> RowsErrorKind {
        self.kind
    }
}
