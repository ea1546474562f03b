//! The description of the entries that a value holds only as bytes.

use std::fmt;
use std::sync::Arc;

use crate::wording::and_more;

/// The entries of a value that this node's type cannot decode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Undecodable {
    /// The path of the first such entry.
    pub(in crate::kv) entry: String,
    /// The decoder's error message for that entry.
    pub(in crate::kv) reason: Arc<str>,
    pub(in crate::kv) count: usize,
}

impl fmt::Display for Undecodable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "entry {:?} ({}){}", self.entry, self.reason, and_more(self.count - 1))
    }
}
