//! Settings for ring lookups.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::placement::Placement;

/// The rules for computing quorums. Both strategies choose the same owners and their quorums overlap, so nodes with
/// different strategies can share a ring.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, strum::VariantNames)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum LookupStrategy {
    /// dskit's rules with four differences:
    ///
    /// - A zone whose instances are all joining or leaving counts as one replica, so the other zones keep accepting
    ///   writes.
    /// - Instances without tokens are ignored in whole-ring lookups, because they hold no data.
    /// - With a replication factor of 1, one instance is enough for a write even while the owner joins or leaves.
    /// - An instance that gossip reports as dead is unhealthy immediately.
    #[default]
    Annulus,
    /// Exactly dskit's rules. A zone that is entirely LEAVING blocks all [`Operation::Write`](crate::ring::Operation::Write)
    /// lookups, and a dead instance without tokens can make whole-ring lookups fail.
    Dskit,
}

/// Settings for ring lookups. All readers of a ring should use the same settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RingOptions {
    /// The number of replicas per key. Default 3; 0 counts as 1.
    pub replication_factor: usize,
    /// Whether each replica of a key must be in a different zone. Default `false`.
    pub zone_awareness: bool,
    /// Zones whose instances are ignored. Default none.
    pub excluded_zones: Vec<String>,
    /// The rules for choosing a key's replicas. Default [`Placement::Dskit`].
    pub placement: Placement,
    /// The rules for computing quorums. Default [`LookupStrategy::Annulus`].
    pub lookup_strategy: LookupStrategy,
    /// An instance is unhealthy when its heartbeat is older than this. Default one minute.
    pub heartbeat_timeout: Duration,
}

impl Default for RingOptions {
    fn default() -> Self {
        Self {
            replication_factor: 3,
            zone_awareness: false,
            excluded_zones: Vec::new(),
            placement: Placement::Dskit,
            lookup_strategy: LookupStrategy::Annulus,
            heartbeat_timeout: Duration::from_secs(60),
        }
    }
}
