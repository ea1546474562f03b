//! The response bodies that summarise one node and the whole fleet.

use std::collections::{BTreeMap, BTreeSet};

use annulus_core::kv::StoreName;
use annulus_core::ring::fleet::ListedNode;
use annulus_core::rows_status::RowsStatus;
use annulus_core::wording;
use serde::{Deserialize, Serialize};

use crate::node::durability::Durability;
use crate::node::{Preflight, Problem, Verdict};

/// The response to `GET /api/v1/summary`: an overview of one node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Summary {
    /// The node's ID.
    pub node: String,
    /// The node's Annulus version.
    pub version: String,
    /// The node's state, as in [`Index`](super::Index).
    pub state: String,
    /// The store that the node reads.
    pub store: StoreName,
    /// The node's rings.
    pub rings: Vec<RingSummary>,
    /// The node's current problems.
    pub problems: Vec<Problem>,
    /// Whether the node could flip to its secondary store. `None` if it has only one store.
    pub preflight: Option<Preflight>,
}

impl Summary {
    /// Returns the node's stores: the one that it reads, followed by its secondary if it has one.
    #[must_use]
    pub fn stores(&self) -> Vec<StoreName> {
        match &self.preflight {
            Some(preflight) => vec![preflight.primary, preflight.to],
            None => vec![self.store],
        }
    }
}

/// An overview of one ring.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RingSummary {
    /// The ring's name.
    pub name: String,
    /// The number of instances.
    pub instances: usize,
    /// The number of instances with a recent heartbeat.
    pub healthy: usize,
    /// The ring's digest, as in [`RingStatus`](super::RingStatus). It is equal on nodes that see the same owners.
    pub digest: String,
}

/// The response to `GET /api/v1/fleet`: the summaries of all nodes, collected by the queried node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Fleet {
    /// The live members, sorted by name.
    pub nodes: Vec<FleetNode>,
    /// Descriptions of disagreements between nodes, and of nodes that did not respond.
    pub wrong: Vec<String>,
    /// An explanation of missing members, as in [`MembershipStatus`](super::MembershipStatus).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unseen: Option<String>,
    /// Every member and ring instance, each listed once.
    pub roster: Vec<ListedNode>,
    /// The state of the disk and the backups of each node that uses gossip and has responded, by node ID.
    pub durability: BTreeMap<String, Durability>,
    /// The health of the whole fleet.
    pub verdict: Verdict,
    /// The names of the observers.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub observers: BTreeSet<String>,
    /// The replicated rows that the queried node runs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rows: Vec<RowsStatus>,
}

/// The wording that the overview page and `annulus status` share.
#[doc(hidden)]
impl Fleet {
    #[must_use]
    pub fn has_disks(&self) -> bool {
        self.durability.values().any(|node| node.durable)
    }

    /// Describes a node's disk for a table.
    #[must_use]
    pub fn describe_disk(&self, id: &str) -> String {
        let Some(node) = self.durability.get(id) else { return "unknown".to_owned() };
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
    #[must_use]
    pub fn describe_last_export(&self) -> Option<String> {
        match self.durability.values().filter_map(|node| u64::try_from(node.exported_unix_s?).ok()).max() {
            Some(time) => Some(format!("Last complete export: {}.", wording::rfc3339(time.saturating_mul(1000)))),
            None => self.has_disks().then(|| "Last complete export: none is known.".to_owned()),
        }
    }
}

/// One node of the fleet.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FleetNode {
    /// The node's name.
    pub name: String,
    /// The URL of the node's API. `None` for the queried node and for members that announce none.
    pub api: Option<String>,
    /// The node's summary. `None` if it announces no API or the request failed.
    pub summary: Option<Summary>,
    /// The reason why the request failed.
    pub error: Option<String>,
}
