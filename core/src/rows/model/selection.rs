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

impl Position {
    pub(crate) fn first_of(tenant: String) -> Self {
        Self { tenant, key: RowKey::default() }
    }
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
    /// The changing keys that `receiver` gains, or of which several replicas change.
    ///
    /// Of any other changing key, a majority of the pending replicas has each acknowledged row once the single new one
    /// has pulled: that one, and all but at most one of the earlier majority.
    Essential {
        receiver: DiskId,
        source: DiskId,
    },
    /// The keys that the latest layout does not give to `holder`, of these tenants or of all.
    Foreign {
        holder: DiskId,
        tenants: Option<BTreeSet<String>>,
    },
    /// Exactly these keys.
    Keys(BTreeSet<Position>),
}

impl Selection {
    /// Returns whether the set has a tenant's ring key. This does not narrow [`Selection::Keys`].
    #[must_use]
    pub fn has_key(&self, shards: &Shards<'_>, ring_key: u32) -> bool {
        let before = || shards.installed.replicas(ring_key);
        let after = || shards.latest().replicas(ring_key);
        match self {
            Self::All | Self::Keys(_) => true,
            Self::Foreign { holder, .. } => !after().contains(holder),
            Self::Essential { receiver, source } => {
                let before = before();
                let after = after();
                let staying = before.iter().filter(|disk| after.contains(disk)).count();
                let is_minor = before.contains(receiver) && before.len() == after.len() && staying + 1 >= after.len();
                !is_minor && before.contains(source) && after.contains(receiver)
            }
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

    /// Returns the only tenants of which the set can have keys, if the layouts tell.
    pub(crate) fn tenants<'a>(&'a self, view: &'a View) -> Option<&'a BTreeSet<String>> {
        match self {
            Self::Changing { .. } | Self::Gained { .. } | Self::Essential { .. } => view.moving_tenants.as_ref(),
            Self::Foreign { tenants, .. } => tenants.as_ref(),
            Self::All | Self::Shared { .. } | Self::Keys(_) => None,
        }
    }

    /// Returns `false` if the set has no key of a tenant.
    pub(crate) fn may_have_keys(&self, view: &View, tenant: &str, shards: &Shards<'_>) -> bool {
        if self.tenants(view).is_some_and(|tenants| !tenants.contains(tenant)) {
            return false;
        }
        match *self {
            Self::All | Self::Foreign { .. } | Self::Keys(_) => true,
            Self::Changing { receiver, source }
            | Self::Gained { receiver, source, .. }
            | Self::Essential { receiver, source } => {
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
