//! The keys that a pass over a disk visits. Two nodes with the same record select the same keys.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::layout::DiskId;
use super::row::RowKey;
use super::view::{Shards, View};

/// A place in the order of all tenants' rows. The default is the beginning.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    pub(crate) tenant: String,
    pub(crate) key: RowKey,
}

/// A set of keys. A `source` is always one of their replicas in the installed layout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Selection {
    All,
    /// The keys that the pending layout gives to `receiver`, and whose replicas change.
    Changing {
        receiver: DiskId,
        source: DiskId,
    },
    /// The keys that the installed layout gives to `receiver`.
    Shared {
        receiver: DiskId,
        source: DiskId,
    },
    /// The keys that `receiver` gains, and whose first replica among `sources` is `source`. Each key thus counts once.
    Gained {
        receiver: DiskId,
        source: DiskId,
        sources: BTreeSet<DiskId>,
    },
}

impl Selection {
    /// Returns whether the set has a tenant's ring key.
    #[must_use]
    pub fn has_key(&self, shards: &Shards<'_>, ring_key: u32) -> bool {
        let before = || shards.installed.replicas(ring_key);
        let after = || shards.latest().replicas(ring_key);
        match self {
            Self::All => true,
            Self::Changing { receiver, source } => {
                let before = before();
                let after = after();
                before != after && before.contains(source) && after.contains(receiver)
            }
            Self::Shared { receiver, source } => {
                let before = before();
                before.contains(source) && before.contains(receiver)
            }
            Self::Gained { receiver, source, sources } => {
                let before = before();
                let first = before.iter().find(|disk| sources.contains(disk));
                first == Some(source) && !before.contains(receiver) && after().contains(receiver)
            }
        }
    }

    /// Returns `false` if the set has no key of a tenant.
    pub(crate) fn may_have_keys(&self, shards: &Shards<'_>) -> bool {
        match *self {
            Self::All => true,
            Self::Changing { receiver, source } | Self::Gained { receiver, source, .. } => {
                shards.installed.contains(source) && shards.latest().contains(receiver)
            }
            Self::Shared { receiver, source } => {
                shards.installed.contains(source) && shards.installed.contains(receiver)
            }
        }
    }

    /// Returns a tenant's first key in the set that is not below `from`.
    pub(crate) fn first_key(&self, view: &View, shards: &Shards<'_>, from: RowKey) -> Option<RowKey> {
        let mut ring_key = from.ring_key();
        while !self.has_key(shards, ring_key) {
            ring_key = view.next_token(ring_key)?;
        }
        Some(from.max(RowKey::first_of(ring_key)))
    }
}
