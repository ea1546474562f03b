//! The result of a conversion.

use std::fmt;

use crate::config::error::ConfigProblem;

/// What was made.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Converted {
    /// The configuration in YAML. Comments say what became of settings that have no counterpart.
    pub yaml: String,
    /// What is still to be set or decided before a node starts with it. Empty also where variables hide the values.
    pub problems: Vec<ConfigProblem>,
}

/// It has secrets in it.
impl fmt::Debug for Converted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Converted").field("problems", &self.problems).finish_non_exhaustive()
    }
}
