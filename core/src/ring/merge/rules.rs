//! The merge and admission settings of a ring. `merge/rules_codec.rs` applies them.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::future_timestamps::MAX_CLOCK_SKEW;

/// How a store merges an update into a ring. Nodes with different strategies can share a ring.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, strum::VariantNames)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum MergeStrategy {
    /// For each instance, the newer entry replaces the older one entirely. Replicas that have seen the same updates
    /// hold the same ring, regardless of their order, grouping or repetition.
    ///
    /// Contested tokens are resolved at read time by dskit's rule, so dskit nodes in the same ring choose the same
    /// owners. They may briefly disagree if an instance writes two entries in one second or a contested token changes
    /// owner. They agree again after each claimant has sent two heartbeats.
    #[default]
    Lattice,
    /// Exactly dskit's merge: this node stores the same ring as a dskit node that received the same updates in the same
    /// order. Local removals are still timestamped later than the removed entry.
    ///
    /// This merge depends on order. Of two entries in the same second the first to arrive wins, so nodes may differ
    /// until the next heartbeat. With contested tokens, one result in 25 depends on the order of updates. An Annulus
    /// instance that lost a token regains it at its next heartbeat at the earliest, and a dskit instance never does.
    Dskit,
}

/// The merge and admission settings of one ring.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RingRules {
    /// How updates are merged. Nodes with different strategies can share a ring. Default [`MergeStrategy::Lattice`].
    pub merge: MergeStrategy,
    /// How far in the future a remote entry's timestamp may be. Default 30 minutes, as in Cortex. That exceeds the skew
    /// of any clock that has been set, and is short enough that a future timestamp soon passes.
    pub max_clock_skew: Duration,
    /// The heartbeat age above which an unknown instance is refused. The default, `None`, accepts any age. For rings
    /// that remove long-dead instances, see [`RingRules::forgetting`].
    pub stale_after: Option<Duration>,
}

impl Default for RingRules {
    fn default() -> Self {
        Self { merge: MergeStrategy::Lattice, max_clock_skew: MAX_CLOCK_SKEW, stale_after: None }
    }
}

impl RingRules {
    /// Returns the rules for a ring that removes an instance once its heartbeat is older than `after`, and keeps
    /// tombstones for the duration `tombstones`.
    ///
    /// An unknown instance is refused if its heartbeat is older than `after` plus half of `tombstones`. It has
    /// certainly been removed by then, and the rule tolerates a clock skew of a quarter of `tombstones`.
    #[must_use]
    pub fn forgetting(self, after: Duration, tombstones: Duration) -> Self {
        // The rule is unnecessary if tombstones never expire.
        let stale_after = (!tombstones.is_zero()).then(|| after.saturating_add(tombstones / 2));
        Self { stale_after, ..self }
    }
}
