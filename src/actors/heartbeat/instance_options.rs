//! The application's settings for the node's instances.

use std::collections::BTreeMap;
use std::sync::Arc;

use annulus_core::ring::Instance;
use rand::RngExt as _;

use super::hand_over::HandOverCallback;
use crate::env::Env;

/// Returns a tenant's shard size in instances or partitions, given the ring name and the tenant. 0 means all.
pub(crate) type ShardSizes = Arc<dyn Fn(&str, &str) -> usize + Send + Sync>;

/// Application-supplied settings for the node's instances.
#[derive(Clone, Default)]
pub(crate) struct InstanceOptions {
    /// Hand-over callbacks, by ring name.
    pub(crate) hand_overs: BTreeMap<String, HandOverCallback>,
    /// The application's feature versions, published in every ring.
    pub(crate) versions: BTreeMap<u64, u64>,
    pub(crate) shard_sizes: Option<ShardSizes>,
    /// The names of the application's actors, by ring name.
    #[cfg(feature = "messages")]
    pub(crate) actors: BTreeMap<String, std::collections::BTreeSet<String>>,
    /// The names of those actors that serve replicated rows.
    #[cfg(feature = "messages")]
    pub(crate) rows: BTreeMap<String, std::collections::BTreeSet<String>>,
}

impl InstanceOptions {
    /// Returns the versions to publish in a ring, with a new random identity.
    pub(crate) fn versions_with_identity(&self, env: &Env) -> BTreeMap<u64, u64> {
        let mut versions = self.versions.clone();
        versions.insert(Instance::IDENTITY_FEATURE, env.rng().random());
        versions
    }
}
