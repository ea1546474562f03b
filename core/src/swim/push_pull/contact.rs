//! The outcome of contacting an address.
//!
//! A node that cannot reach its seeds, or reaches the wrong cluster, simply appears to be alive and alone. The way in
//! which the contact failed is the only clue to the cause, so failures are classified and reported to the operator.

use std::fmt;

use crate::wire::WireError;

/// The outcome of contacting a seed or a failed member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Contact {
    /// The peer responded, and its state was merged.
    Answered,
    /// The address belongs to this node.
    OwnAddress,
    /// The peer did not respond, or its response was rejected.
    Failed(ContactError),
}

/// Why an address could not be contacted, or why its response was unusable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContactError {
    /// The category of the failure.
    pub kind: ContactErrorKind,
    /// A human-readable description, without the address.
    pub text: String,
}

/// The category of a [`ContactError`], as far as it can be inferred from the peer's behavior.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ContactErrorKind {
    /// The connection was refused: nothing listens at the address.
    Refused,
    /// There is no network route to the address.
    Unreachable,
    /// No response arrived in time.
    Timeout,
    /// The peer accepted the connection and closed it without a response, as members do on a label mismatch.
    Closed,
    /// The response has a label that this node does not accept.
    Label,
    /// Only one side uses encryption, or the keys differ.
    Keys,
    /// Only one side uses TLS, or one side rejected the other's certificate.
    Tls,
    /// The peer closed the connection during the TLS handshake, without giving a reason.
    TlsClosed,
    /// One side uses the transport `udp`, and the other `tcp`.
    Transport,
    /// The protocol versions are incompatible.
    Versions,
    /// The peer responded with an error.
    Rejected,
    /// The response is not a valid protocol message, or not the expected one.
    Unreadable,
    /// Any other failure, such as a local one.
    Other,
}

impl ContactErrorKind {
    /// Returns a short, stable name for status output and scripts.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Refused => "refused",
            Self::Unreachable => "unreachable",
            Self::Timeout => "timeout",
            Self::Closed => "closed",
            Self::Label => "label",
            Self::Keys => "keys",
            Self::Tls | Self::TlsClosed => "tls",
            Self::Transport => "transport",
            Self::Versions => "versions",
            Self::Rejected => "rejected",
            Self::Unreadable => "unreadable",
            Self::Other => "failed",
        }
    }
}

impl ContactError {
    /// Creates an error from a category and a description.
    #[must_use]
    pub fn new(kind: ContactErrorKind, text: impl Into<String>) -> Self {
        Self { kind, text: text.into() }
    }

    /// Returns the error for a peer that accepted the connection and closed it without a response.
    #[must_use]
    pub fn closed() -> Self {
        Self::new(ContactErrorKind::Closed, "the peer closed the connection without an answer")
    }

    /// Classifies a peer's error response by its text. Every implementation mentions encryption or keys when those are
    /// the cause, so the texts of [`WireError`] must keep doing so.
    pub(crate) fn rejected(words: &str) -> Self {
        let lower = words.to_lowercase();
        let keys = ["crypt", "key"].iter().any(|word| lower.contains(word));
        let kind = if keys { ContactErrorKind::Keys } else { ContactErrorKind::Rejected };
        Self::new(kind, format!("the peer refused the request: {words}"))
    }
}

impl From<&WireError> for ContactErrorKind {
    /// Classifies a response that could not be decoded.
    fn from(error: &WireError) -> Self {
        match error {
            WireError::WrongLabel { .. } | WireError::EmptyLabel => Self::Label,
            WireError::NoKey | WireError::NotEncrypted | WireError::NotDecrypted => Self::Keys,
            _ => Self::Unreadable,
        }
    }
}

/// Creates an error of kind [`ContactErrorKind::Other`].
impl From<String> for ContactError {
    fn from(text: String) -> Self {
        Self::new(ContactErrorKind::Other, text)
    }
}

impl fmt::Display for ContactError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for ContactError {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encryption_errors_are_distinguished_from_other_rejections() {
        let kind = |words: &str| ContactError::rejected(words).kind;
        for error in [WireError::NoKey, WireError::NotEncrypted, WireError::NotDecrypted] {
            assert_eq!(kind(&error.to_string()), ContactErrorKind::Keys, "from the error text: {error}");
            assert_eq!(ContactErrorKind::from(&error), ContactErrorKind::Keys, "from the error value: {error}");
        }
        assert_eq!(kind("Remote state is encrypted and encryption is not configured"), ContactErrorKind::Keys);
        assert_eq!(kind("too many members"), ContactErrorKind::Rejected);
    }
}
