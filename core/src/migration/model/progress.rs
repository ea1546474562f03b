//! The progress of work on all keys.

use serde::{Deserialize, Serialize};

/// How far work on all keys, such as a comparison, has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Progress {
    /// The number of keys that are finished.
    pub done: usize,
    /// The number of all keys. Zero until they are listed.
    pub total: usize,
}

impl Progress {
    /// The end of the text in a blocker, by which the leader of a guided migration finds the count.
    pub(crate) const SUFFIX: &str = " keys checked";

    /// Creates the progress of work that has finished `done` of `total` keys.
    #[must_use]
    pub const fn new(done: usize, total: usize) -> Self {
        Self { done, total }
    }

    /// Formats the progress for a blocker's text.
    pub(crate) fn describe(self) -> String {
        format!("{} of {}{}", self.done, self.total, Self::SUFFIX)
    }
}
