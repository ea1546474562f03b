//! The result of a conversion.

use std::fmt;

use annulus::config::ConfigProblem;

/// The result of a conversion.
#[derive(Clone, PartialEq, Eq)]
pub struct Converted {
    /// The Annulus configuration as YAML. Comments explain the settings that have no counterpart.
    pub yaml: String,
    /// Problems to fix before a node uses this configuration. Values that contain variables are not validated.
    pub problems: Vec<ConfigProblem>,
    /// The store keys of the rings that the node joins, and therefore owns a share of.
    pub joined_rings: Vec<String>,
    /// The store keys of the rings that the node only reads.
    pub read_rings: Vec<String>,
    /// Assumptions and omissions to review.
    pub notes: Vec<String>,
}

impl Converted {
    pub(super) fn empty() -> Self {
        Self {
            yaml: String::new(),
            problems: Vec::new(),
            joined_rings: Vec::new(),
            read_rings: Vec::new(),
            notes: Vec::new(),
        }
    }
}

/// Omits the YAML, which may contain secrets.
impl fmt::Debug for Converted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Converted").field("problems", &self.problems).finish_non_exhaustive()
    }
}
