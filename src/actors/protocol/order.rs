//! An operator's request to start, advance or roll back a guided migration.

use std::collections::{BTreeMap, BTreeSet};

use annulus_core::guide::Stage;
use serde::{Deserialize, Serialize};

/// A request to move the fleet to a stage of a guided migration. The node that receives it becomes the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GuideOrder {
    /// The target stage. The fleet passes through all stages on the way. The seal and the finish each need an
    /// order of their own; see [`Node::guide_strict`](crate::Node::guide_strict).
    pub goal: Stage,
    /// Whether this is a rollback to an earlier stage. The order is rejected if `goal` lies in the other direction.
    #[serde(default)]
    pub back: bool,
    /// Free text that is recorded in the migration log.
    #[serde(default)]
    pub reason: String,
    /// Ids of the canary nodes, which flip before all others.
    #[serde(default)]
    pub canary: BTreeSet<String>,
    /// How long the canary nodes are observed before the others flip, in milliseconds. Default: 30 seconds.
    #[serde(default)]
    pub soak_ms: Option<u64>,
    /// Gates to treat as open, each mapped to the reason for the override.
    #[serde(default)]
    pub overrides: BTreeMap<String, String>,
    /// Whether control returns to the runtime file once the goal is reached, which cancels the migration.
    #[serde(default)]
    pub releases: bool,
    /// Whether to only validate the order against the current state, without recording a decision.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub check_only: bool,
    /// If set, the order is rejected unless the fleet is at this stage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub if_stage: Option<Stage>,
    /// If set, the order is rejected unless the fleet has this goal. The goal of a fleet at rest is its stage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub if_goal: Option<Stage>,
}

impl GuideOrder {
    /// The default for `soak_ms`.
    pub const SOAK_MS: u64 = 30_000;

    /// Creates an order for all nodes at once, with no canaries, overrides or reason. A goal of [`Stage::Wired`]
    /// cancels the migration.
    #[must_use]
    pub fn to(goal: Stage) -> Self {
        let is_off = goal == Stage::Wired;
        Self {
            goal,
            back: is_off,
            reason: String::new(),
            canary: BTreeSet::new(),
            soak_ms: None,
            overrides: BTreeMap::new(),
            releases: is_off,
            check_only: false,
            if_stage: None,
            if_goal: None,
        }
    }
}
