//! The stages and steps of dskit's migration to memberlist.

use serde::Serialize;

use super::input::{Metrics, Process, ProcessRing, RuntimeFile};
use annulus_core::kv::StoreKind;

/// How far a process, a ring or a fleet has migrated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, strum::Display)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum Stage {
    /// Only the old store is configured.
    Solo,
    /// Both stores are configured, and only the old one is used.
    Wired,
    /// Both stores are written, and the old one is read.
    Dual,
    /// Both stores are written, and memberlist is read.
    Flipped,
    /// Both stores are configured, and only memberlist is used.
    Sealed,
    /// Only memberlist is configured.
    Finished,
}

/// The change from one stage to the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, strum::Display)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum Step {
    /// Adds memberlist as the secondary store.
    Wire,
    /// Turns mirroring on.
    Mirror,
    /// Makes memberlist the primary store.
    Flip,
    /// Turns mirroring off.
    Seal,
    /// Removes the old store from the configuration.
    Finish,
}

impl Stage {
    /// Returns the step that follows this stage, or `None` after the last.
    #[must_use]
    pub const fn next_step(self) -> Option<Step> {
        match self {
            Self::Solo => Some(Step::Wire),
            Self::Wired => Some(Step::Mirror),
            Self::Dual => Some(Step::Flip),
            Self::Flipped => Some(Step::Seal),
            Self::Sealed => Some(Step::Finish),
            Self::Finished => None,
        }
    }

    /// Returns `true` if writes go to both stores.
    pub(super) const fn mirrors(self) -> bool {
        matches!(self, Self::Dual | Self::Flipped)
    }

    /// Returns `true` if both stores are configured.
    pub(super) const fn is_multi(self) -> bool {
        !matches!(self, Self::Solo | Self::Finished)
    }

    /// Returns the stage at which a running process has `ring`, or the reason why that cannot be determined.
    pub(super) fn of(process: &Process, ring: &ProcessRing, metrics: Option<&Metrics>) -> Result<Self, &'static str> {
        let configured = Self::at_start(ring, RuntimeFile::default())?;
        if ring.store != StoreKind::Multi || !process.follows_runtime_file(ring) {
            return Ok(configured);
        }
        // The runtime file does not show the stage: a process keeps a setting after its line is removed.
        let clients = metrics.map(|metrics| metrics.clients_of(&ring.spec.key)).unwrap_or_default();
        let mut stages = clients.iter().map(|client| Self::of_multi(client.primary, client.mirror_enabled));
        let first = stages.next().ok_or("there are no multikv metrics for this ring")?;
        if stages.all(|stage| stage == first) { Ok(first) } else { Err("the multikv metrics contradict each other") }
    }

    /// Returns the stage at which a process would start with this runtime file.
    pub(super) fn at_start(ring: &ProcessRing, runtime: RuntimeFile) -> Result<Self, &'static str> {
        let has = |kind| ring.stores().any(|store| store == kind);
        match (ring.store, ring.primary) {
            (StoreKind::Consul | StoreKind::Etcd, _) => Ok(Self::Solo),
            (StoreKind::Memberlist, _) => Ok(Self::Finished),
            (StoreKind::Multi, Some(primary)) if has(StoreKind::Memberlist) && ring.old_store().is_some() => {
                let primary = runtime.primary.filter(|kind| has(*kind)).unwrap_or(primary);
                Ok(Self::of_multi(primary, runtime.mirror_enabled.unwrap_or(ring.mirror_enabled)))
            }
            _ => Err("the multi store does not combine memberlist with Consul or etcd"),
        }
    }

    pub(super) const fn of_multi(primary: StoreKind, mirrors: bool) -> Self {
        match (primary, mirrors) {
            (StoreKind::Memberlist, true) => Self::Flipped,
            (StoreKind::Memberlist, false) => Self::Sealed,
            (_, true) => Self::Dual,
            (_, false) => Self::Wired,
        }
    }
}

impl Step {
    /// Returns the stage that the step reaches.
    #[must_use]
    pub const fn target(self) -> Stage {
        match self {
            Self::Wire => Stage::Wired,
            Self::Mirror => Stage::Dual,
            Self::Flip => Stage::Flipped,
            Self::Seal => Stage::Sealed,
            Self::Finish => Stage::Finished,
        }
    }

    /// Describes the step as a verb phrase, given the name of the old store.
    pub(super) fn describe(self, old_store: &str) -> String {
        match self {
            Self::Wire => "add memberlist as the secondary store".to_owned(),
            Self::Mirror => "mirror writes to memberlist".to_owned(),
            Self::Flip => "switch reads to memberlist".to_owned(),
            Self::Seal => format!("stop writing to {old_store}"),
            Self::Finish => format!("remove {old_store} from the configuration"),
        }
    }
}
