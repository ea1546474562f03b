//! The application's settings for the node's instances, which decide what a hand-over does.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::transfers::TransferCallback;

/// Returns a tenant's shard size in instances or partitions, given the ring name and the tenant. 0 means all.
pub(crate) type ShardSizes = Arc<dyn Fn(&str, &str) -> usize + Send + Sync>;

/// Application-supplied settings for the node's instances.
#[derive(Clone, Default)]
pub(crate) struct InstanceOptions {
    /// Hand-over callbacks, by ring name.
    pub(crate) hand_overs: BTreeMap<String, TransferCallback>,
    /// The application's feature versions, published in every ring.
    pub(crate) versions: BTreeMap<u64, u64>,
    pub(crate) shard_sizes: Option<ShardSizes>,
    /// The names of the application's actors, by ring name.
    #[cfg(feature = "messages")]
    pub(crate) actors: BTreeMap<String, std::collections::BTreeSet<String>>,
}

impl InstanceOptions {
    /// Returns the versions to publish in a ring. An instance with actors also gets a random identity.
    #[cfg_attr(not(feature = "messages"), expect(unused_variables, reason = "no instance has actors"))]
    pub(crate) fn versions_in(&self, ring: &str, env: &crate::env::Env) -> BTreeMap<u64, u64> {
        #[cfg(feature = "messages")]
        if self.actors.contains_key(ring) {
            let mut versions = self.versions.clone();
            versions.insert(annulus_core::ring::Instance::IDENTITY_FEATURE, rand::RngExt::random(&mut env.rng()));
            return versions;
        }
        self.versions.clone()
    }
}
