//! Migration stages, steps and decisions.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::placeholders::Translation;
use crate::kv::StoreName;
use crate::migration::RuntimeMulti;
use crate::names::UnknownName;

/// A stage of a migration from one store to another. Live nodes are at most one stage apart.
///
/// User-facing output shows these names and [their descriptions](Stage::about), both in guided migrations and in those
/// driven by the runtime file. Metrics use [`Phase`](crate::migration::Phase), which shares some of the names.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    Hash,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    strum::Display,
    strum::EnumString,
    strum::IntoStaticStr,
    strum::VariantNames,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase", parse_err_ty = UnknownName, parse_err_fn = unknown)]
pub enum Stage {
    /// Both stores are configured, but only the old one is used.
    Wired,
    /// Nodes write to both stores and read the old one.
    Dual,
    /// Like `Dual`, and the new store has all the data, so a flip is safe.
    Shadow,
    /// Nodes write to both stores and read the new one.
    Flipped,
    /// Rings and values use only the new store. Rollback is no longer possible.
    Sealed,
    /// The migration of rings and values is over. This stage is `clean` in JSON and is displayed as
    /// `finished`, after the command that reaches it.
    #[serde(alias = "finished")]
    #[strum(to_string = "finished", serialize = "clean")]
    Clean,
}

fn unknown(name: &str) -> UnknownName {
    UnknownName::new("stage", name, <Stage as strum::VariantNames>::VARIANTS)
}

impl Stage {
    /// All stages, in migration order.
    pub const ALL: [Self; 6] = [Self::Wired, Self::Dual, Self::Shadow, Self::Flipped, Self::Sealed, Self::Clean];

    /// Returns the stage's display name.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Returns a short description of how nodes use the stores in this stage.
    #[must_use]
    pub const fn about(self) -> &'static str {
        match self {
            Self::Wired => "only the old store is used",
            Self::Dual => "both stores are written, the old one is read",
            Self::Shadow => "both stores are written, the old one is read, and the first copy is complete",
            Self::Flipped => "both stores are written, the new one is read",
            Self::Sealed => "rings and values use only the new store",
            Self::Clean => "rings and values use only the new store, and their migration is over",
        }
    }

    /// Returns the adjacent stage in the direction of `goal`.
    ///
    /// Returns `None` if this stage is the goal, or if the goal would need a rollback from `Sealed` or later.
    #[must_use]
    pub fn toward(self, goal: Self) -> Option<Self> {
        let at = self as usize;
        match goal.cmp(&self) {
            std::cmp::Ordering::Greater => Some(Self::ALL[at + 1]),
            std::cmp::Ordering::Less if self < Self::Sealed => Some(Self::ALL[at - 1]),
            _ => None,
        }
    }

    /// Returns the primary store and mirror setting for this stage of a migration from `from` to `to`.
    #[doc(hidden)]
    #[must_use]
    pub fn runtime(self, from: StoreName, to: StoreName) -> RuntimeMulti {
        let (primary, mirror) = match self {
            Self::Wired => (from, false),
            Self::Dual | Self::Shadow => (from, true),
            Self::Flipped => (to, true),
            Self::Sealed | Self::Clean => (to, false),
        };
        RuntimeMulti { primary: Some(primary), mirror_enabled: Some(mirror) }
    }
}

/// The fleet's current step in the transition between two stages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Step {
    /// No transition is in progress.
    Rest,
    /// Every live node reports whether it can enter the next stage.
    Prepare {
        /// The proposed stage.
        next: Stage,
    },
    /// Nodes enter the next stage.
    Commit {
        /// The stage to enter.
        next: Stage,
        /// The canary nodes to which the commit is limited. `None` means all nodes.
        only: Option<BTreeSet<String>>,
    },
    /// Nodes that have left the current stage return to it.
    Return,
}

/// One decision in a guided migration. It stays in effect until a later one replaces it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Epoch {
    /// The sequence number: the previous decision's number plus one.
    pub number: u64,
    /// The [hash](EpochId::hash) of the previous decision. Empty for the first decision.
    pub previous: String,
    /// The old store.
    pub from: StoreName,
    /// The new store.
    pub to: StoreName,
    /// The fleet's current stage.
    pub stage: Stage,
    /// The step in progress.
    pub step: Step,
    /// The target stage, which the fleet approaches one stage at a time.
    pub goal: Stage,
    /// The nodes that flip before all others.
    pub canary: Option<BTreeSet<String>>,
    /// How long the canaries are observed before the other nodes flip, in milliseconds.
    pub soak_ms: u64,
    /// The gates to treat as open, each with the operator's reason.
    pub overrides: BTreeMap<String, String>,
    /// The node that issued the decision, and on whose behalf.
    pub issuer: String,
    /// The reason for the decision.
    pub reason: String,
    /// When the decision was issued, in milliseconds since the Unix epoch by the issuer's clock.
    pub unix_ms: i64,
    /// Whether reaching the goal cancels the guided migration and returns control to the runtime file.
    pub releases: bool,
}

/// The identifier of a decision. IDs are ordered by number, then by hash.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EpochId {
    /// The decision's sequence number.
    pub number: u64,
    /// The first 16 bytes of the SHA-256 of the decision's JSON as it is stored, in hexadecimal.
    pub hash: String,
}

impl Epoch {
    /// Computes the decision's ID.
    #[must_use]
    pub fn id(&self) -> EpochId {
        let hiding = Translation::to_placeholders(&[self.from, self.to]);
        let stored = Self { from: hiding.name(self.from), to: hiding.name(self.to), ..self.clone() };
        // Cannot fail: all map keys are strings and the output is in memory.
        let text = serde_json::to_vec(&stored).unwrap_or_default();
        let hash = Sha256::digest(text).iter().take(16).map(|byte| format!("{byte:02x}")).collect();
        EpochId { number: self.number, hash }
    }

    /// Returns the decision that follows this one. `id` is this decision's ID. The issuer, reason and timestamp are
    /// copied unchanged.
    pub(super) fn successor(&self, id: &EpochId, stage: Stage, step: Step, goal: Stage) -> Self {
        // A changed goal means that the fleet gave up on the order. Control then does not return to the runtime file.
        let releases = self.releases && goal == self.goal;
        Self {
            number: id.number.saturating_add(1),
            previous: id.hash.clone(),
            stage,
            step,
            goal,
            releases,
            ..self.clone()
        }
    }

    /// Returns whether the guided migration was cancelled and the runtime file applies again.
    #[must_use]
    pub fn is_released(&self) -> bool {
        self.releases && self.is_at_goal()
    }

    /// Returns whether the fleet has reached its goal, and no step is in progress.
    #[must_use]
    pub fn is_at_goal(&self) -> bool {
        self.step == Step::Rest && self.stage == self.goal
    }
}

/// Returns whether `latest` finished a migration, and an order for `goal` starts another on a node with these `stores`:
/// between other stores, or in the opposite direction.
#[must_use]
pub fn starts_another(latest: &Epoch, stores: (StoreName, StoreName), goal: Stage) -> bool {
    let is_same = stores == (latest.from, latest.to);
    let is_opposite = stores == (latest.to, latest.from);
    latest.stage == Stage::Clean && !is_same && (!is_opposite || goal < Stage::Sealed)
}
