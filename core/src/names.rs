//! The error for an unknown name.

/// The error returned when a name in a file, argument or request is not recognised. Its message lists the valid names.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown {what} {name:?}: it must be one of {}", .known.join(", "))]
pub struct UnknownName {
    /// The kind of thing being named, such as "store".
    what: &'static str,
    name: String,
    known: &'static [&'static str],
}

impl UnknownName {
    /// Creates the error for a `name` that is not in `known`. `what` is the kind of thing being named.
    #[must_use]
    pub fn new(what: &'static str, name: &str, known: &'static [&'static str]) -> Self {
        Self { what, name: name.to_owned(), known }
    }

    /// Returns the unrecognised name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }
}
