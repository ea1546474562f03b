//! The multi store's routing state, as published to readers and watches.

use serde::{Deserialize, Serialize};

use super::config::side::Side;

/// How a node currently uses its two stores, as reported in metrics and the API.
///
/// User-facing output shows the [stage](crate::guide::Stage) instead. Phases and stages share names where the store
/// settings alone identify the stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Phase {
    /// Both stores are configured, but only the configured primary is used.
    Wired,
    /// Writes go to both stores, and reads go to the configured primary.
    Dual,
    /// A flip was requested but has not completed. The old primary still serves reads and writes.
    Flipping,
    /// The store configured as secondary is now the primary.
    Flipped,
}

impl Phase {
    /// All phases, in migration order.
    pub const ALL: &[Self] = &[Self::Wired, Self::Dual, Self::Flipping, Self::Flipped];

    /// Returns the name used in metrics and events.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Wired => "wired",
            Self::Dual => "dual",
            Self::Flipping => "flipping",
            Self::Flipped => "flipped",
        }
    }
}

/// An immutable snapshot of the multi store's routing state, for readers and watches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct View {
    /// The side to read from.
    pub primary: Side,
    /// Whether writes are mirrored to the secondary.
    pub mirror_enabled: bool,
    /// The number of flips so far.
    pub generation: u64,
    /// The current phase.
    pub phase: Phase,
    /// Whether operations are held, either until the first runtime configuration arrives or until an empty gossip store
    /// is restored from the secondary.
    pub waiting_for_runtime: bool,
}
