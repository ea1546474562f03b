//! Responses with fields that the released types in [`types`](super::types) cannot gain.
//!
//! The handlers write these wrappers and the `annulus` command reads them. They are not part of the public API. Nodes
//! of earlier releases omit the added fields.

pub(super) mod rings;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

use annulus_core::guide::Countdown;
use annulus_core::ring::fleet::ListedNode;
use annulus_core::ring::partition::OwnerHealth;
use annulus_core::wording;
use serde::{Deserialize, Serialize};

pub use super::sse::KEEP_ALIVE;
use super::types::{GuideStatus, PartitionRingStatus, StoreKeys, Verdict};
pub use crate::node::durability::Durability;

/// A response with the node's verdict.
#[derive(Serialize, Deserialize)]
pub struct WithVerdict<T> {
    #[serde(flatten)]
    pub body: T,
    pub verdict: Option<Verdict>,
}

/// The nodes' summaries with the list of all nodes.
#[derive(Serialize, Deserialize)]
pub struct WithRoster<T> {
    #[serde(flatten)]
    pub fleet: T,
    pub roster: Option<Vec<ListedNode>>,
    #[serde(default)]
    pub durability: FleetDurability,
}

/// The durability of each node that reports it, by the node's id.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct FleetDurability(pub(super) BTreeMap<String, Durability>);

impl FleetDurability {
    pub fn has_disks(&self) -> bool {
        self.0.values().any(|node| node.durable)
    }

    /// Describes a node's disk for a table.
    pub fn disk(&self, id: &str) -> String {
        let Some(node) = self.0.get(id) else { return "unknown".to_owned() };
        let size = wording::bytes(node.file_bytes.try_into().unwrap_or(usize::MAX));
        match node.unsynced_ms {
            _ if !node.durable => "none".to_owned(),
            0 if node.failed => format!("{size}, failed"),
            0 => format!("{size}, synced"),
            age @ ..1000 => format!("{size}, {age} ms behind"),
            age => format!("{size}, {} behind", wording::rounded_millis(age)),
        }
    }

    /// Returns a sentence about the last export, unless the fleet uses neither disks nor backups.
    pub fn last_export(&self) -> Option<String> {
        match self.0.values().filter_map(|node| u64::try_from(node.exported_unix_s?).ok()).max() {
            Some(time) => Some(format!("Last complete export: {}.", wording::rfc3339(time.saturating_mul(1000)))),
            None => self.has_disks().then(|| "Last complete export: none is known.".to_owned()),
        }
    }
}

/// A node's summary with its durability.
#[derive(Serialize)]
pub(super) struct WithDurability<T> {
    #[serde(flatten)]
    pub(super) body: T,
    pub(super) durability: Option<Durability>,
}

/// A response that may lack the texts that can name keys (`http.protect_values`).
#[derive(Serialize)]
pub(super) struct WithValuesHidden<T> {
    #[serde(flatten)]
    pub(super) body: T,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) values_hidden: bool,
}

/// The response to a change, with a warning about its effects.
#[derive(Serialize, Deserialize)]
pub struct WithWarning<T> {
    #[serde(flatten)]
    pub outcome: T,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// The response of `/api/v1/migration/guide`.
#[derive(Serialize, Deserialize)]
pub struct GuideResponse {
    #[serde(flatten)]
    pub status: GuideStatus,
    pub countdown: Option<Countdown>,
    /// Whether the node supports the parameter `strict`, which earlier releases reject.
    #[serde(default)]
    pub accepts_strict: bool,
    /// The time until the node's gate `steady` opens, if no ring changes again.
    pub steady_in_ms: Option<u64>,
}

impl Deref for GuideResponse {
    type Target = GuideStatus;

    fn deref(&self) -> &GuideStatus {
        &self.status
    }
}

/// A partition ring with its owners' health.
#[derive(Serialize, Deserialize)]
pub struct RingWithHealth {
    #[serde(flatten)]
    pub status: PartitionRingStatus,
    #[serde(default)]
    pub owner_health: BTreeMap<String, OwnerHealth>,
}

/// A [`PartitionRings`](super::types::PartitionRings) whose rings include their owners' health.
#[derive(Serialize, Deserialize)]
pub struct RingsWithHealth {
    pub partition_rings: Vec<RingWithHealth>,
}

/// A list of keys, with the prefixes under which access rules may hide others.
#[derive(Serialize, Deserialize)]
pub struct KeysWithHidden {
    #[serde(flatten)]
    pub visible: StoreKeys,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hidden: Vec<String>,
}

/// A response with the names of the observers.
#[derive(Serialize)]
pub(super) struct WithObservers<T> {
    #[serde(flatten)]
    pub(super) body: T,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) observers: BTreeSet<String>,
}

/// The response to a write or a delete, with the members whose disks confirmed it.
#[derive(Serialize)]
pub(super) struct WithDisks<T> {
    #[serde(flatten)]
    pub(super) response: T,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) on_disks: Vec<String>,
}

/// A gossip message with its value.
#[derive(Serialize)]
pub(super) struct WithValue<T, V> {
    #[serde(flatten)]
    pub(super) message: T,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) value: Option<V>,
}
