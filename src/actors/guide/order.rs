//! What an operator asks of the node that is to lead.

use std::collections::{BTreeMap, BTreeSet};

use annulus_core::guide::Stage;
use serde::{Deserialize, Serialize};

/// Where a fleet is to go, and how.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GuideOrder {
    /// The stage.
    pub goal: Stage,
    /// Whether that is behind where the fleet is. An order is refused where it would go the other way than is meant.
    #[serde(default)]
    pub back: bool,
    /// Why; it is in the log.
    #[serde(default)]
    pub reason: String,
    /// Who flips before all others: ids of nodes.
    #[serde(default)]
    pub canary: BTreeSet<String>,
    /// For how many milliseconds they are watched before the others follow. Default: half a minute.
    #[serde(default)]
    pub soak_ms: Option<u64>,
    /// Gates that count as open, each with a reason.
    #[serde(default)]
    pub overrides: BTreeMap<String, String>,
    /// Whether the runtime file counts again at the end.
    #[serde(default)]
    pub releases: bool,
    /// Whether nothing is decided: the order is only refused, or not, as it would be now.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub check_only: bool,
}

impl GuideOrder {
    /// For how many milliseconds those who go first are watched, unless it is said.
    pub const SOAK_MS: u64 = 30_000;

    /// All nodes at once, for no reason. To [`Stage::Wired`] the move is called off.
    #[must_use]
    pub fn to(goal: Stage) -> Self {
        let is_off = goal == Stage::Wired;
        let (reason, canary, overrides) = (String::new(), BTreeSet::new(), BTreeMap::new());
        Self { goal, back: is_off, reason, canary, soak_ms: None, overrides, releases: is_off, check_only: false }
    }
}
