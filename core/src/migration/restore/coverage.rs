//! The values that a node may serve before and during a restore.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::migration::core::MultiCore;
use crate::migration::table_key::TableKey;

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

impl MultiCore {
    /// Returns the current rule for operations on values.
    #[must_use]
    pub fn admission(&self) -> Admission {
        Admission { coverage: self.shared.durable.coverage.clone(), refusal: self.restore.refusal(&self.shared) }
    }

    /// Returns whether the primary may lack values that a restore would add. The node announces this to its peers.
    #[must_use]
    pub fn may_lack_values(&self) -> bool {
        !self.shared.config.prefixes.iter().all(|prefix| self.shared.durable.coverage.includes(prefix))
    }

    /// Sets whether every other live member announces [`Self::may_lack_values`]. That includes having no peers.
    pub const fn set_peers_may_lack_values(&mut self, may_lack: bool) {
        self.restore.peers_may_lack_values = may_lack;
    }

    /// Returns whether the node knows which store is primary. Operations may still be held for a restore.
    #[must_use]
    pub const fn knows_primary(&self) -> bool {
        !self.shared.durable.waiting
    }
}
