//! The values that a node may serve before and during a restore.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::table_key::TableKey;

/// The prefixes under which the primary is complete, so that a key that it lacks does not exist.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Coverage {
    /// The node has not found out yet whether it needs a restore.
    #[default]
    Unknown,
    /// The node needs no restore.
    All,
    /// Gossip has lost its data, and these prefixes have been restored since.
    Restored(Arc<BTreeSet<String>>),
}

impl Coverage {
    /// Returns whether the primary is complete under a registered prefix. The claims of a shard table need no restore,
    /// because its participants write them again.
    #[must_use]
    pub fn includes(&self, prefix: &str) -> bool {
        match self {
            Self::Unknown => false,
            Self::All => true,
            Self::Restored(prefixes) => prefixes.contains(prefix) || TableKey::parse(prefix).is_some(),
        }
    }
}

/// Decides whether an operation on values runs, waits or fails.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Admission {
    /// The prefixes whose operations run.
    pub coverage: Coverage,
    /// The reason why the other operations fail. They wait while there is none.
    pub refusal: Option<String>,
}
