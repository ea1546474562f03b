//! Tracks the prefixes whose keys a store hides from this node.

use std::collections::BTreeSet;

/// The evidence from the listings so far.
#[derive(Debug, Default)]
pub(crate) struct Access {
    /// For each side, the prefixes whose last listing was incomplete.
    pub(crate) hidden: [BTreeSet<String>; 2],
    /// The prefixes that the application registered, or under which a store has had keys.
    pub(crate) used: BTreeSet<String>,
}
