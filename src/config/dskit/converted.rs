//! The result of a conversion.

use std::fmt;

use crate::config::error::ConfigProblem;

/// The result of a conversion.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Converted {
    /// The Annulus configuration as YAML. Comments explain the settings that have no counterpart.
    pub yaml: String,
    /// Problems to fix before a node can start with this configuration. Also empty if unexpanded variables prevent
    /// validation.
    pub problems: Vec<ConfigProblem>,
}

/// Omits the YAML, which may contain secrets.
impl fmt::Debug for Converted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Converted").field("problems", &self.problems).finish_non_exhaustive()
    }
}
