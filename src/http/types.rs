//! The JSON request and response bodies of the HTTP API.
//!
//! Later versions may add fields, so clients should ignore unknown ones. `docs/reference/http.md` shows the JSON.

mod fleet;
mod rows;
#[cfg(feature = "sharding")]
mod shards;
mod store;

use std::collections::BTreeSet;

use annulus_core::guide::Stage;
use annulus_core::ring::RingInstance;
use serde::{Deserialize, Serialize};

pub use self::fleet::{Fleet, FleetNode, RingSummary, Summary};
pub use self::rows::{LostDisks, RowSets, RowsProgress};
#[cfg(feature = "sharding")]
pub use self::shards::{ShardDrain, ShardTables};
pub use self::store::{
    CatchUp, Deleted, GossipedMessage, Imported, Messages, MessagesForgotten, StoreChange, StoreEntry, StoreKeys,
    Written,
};
pub use crate::actors::diagnostics::explanation::{Explanation, Explanations};
pub use crate::node::backup::import::capacity::ImportCapacity;
pub use crate::node::backup::import::{ImportOutcome, ImportedKey};
pub use crate::node::durability::Durability;
pub use crate::node::gossip::labels::{LabelPlan, LabelStatus, LabelStep};
pub use crate::node::{
    ActorStatus, Fault, GuideLog, GuideOrder, GuideStatus, GuidedMove, InstanceStatus, KeyStatus, PartitionRingStatus,
    PartitionStatus, Preflight, Problem, RingStatus, RuntimeView, SeedStatus, Severity, ShadowStatus, ZoneStatus,
};
pub use crate::node::{DeadInstance, Health, Notice, RingVerdict, Verdict};
pub use annulus_core::kv::gossip::MessageWay;
pub use annulus_core::kv::{StoreKind, StoreName};
pub use annulus_core::migration::{Gate, MigrationStatus, ParityReport, Rollback};
pub use annulus_core::ring::fleet::{ListedNode, NodeState};
pub use annulus_core::ring::partition::PartitionState;
pub use annulus_core::ring::{InstanceState, Operation};
pub use annulus_core::rows_status::{RowsChange, RowsHealth, RowsMember, RowsStatus};
pub use annulus_core::swim::{NodeRole, ProbeWay};
pub use annulus_core::wire::message::MemberState;

/// The body of an error response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Failure {
    /// A message that states what failed and what to do.
    pub error: String,
}

/// The response to `GET /`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Index {
    /// The node's ID.
    pub name: String,
    /// The node's Annulus version.
    pub version: String,
    /// `starting`, `ready`, `leaving`, `stopped` or `failed`.
    pub state: String,
    /// All routes.
    pub links: Vec<Link>,
}

/// A route listed in the [`Index`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Link {
    /// The supported methods, such as `GET, PUT`.
    pub methods: String,
    /// The path, with parameters in braces.
    pub path: String,
    /// A short description.
    pub about: String,
}

/// The response to `GET /api/v1/problems`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Problems {
    /// The node's current problems.
    pub problems: Vec<Problem>,
    /// The health of the node and its rings.
    pub verdict: Verdict,
}

/// The response to `GET /api/v1/members`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MembershipStatus {
    /// Lifeguard's local health score: 0 is healthy.
    pub health_score: u32,
    /// The number of messages waiting to be gossiped.
    pub queued_broadcasts: usize,
    /// The members, sorted by name. Empty if the node does not gossip.
    pub members: Vec<MemberStatus>,
    /// The zones announced by live members. Empty without zone-aware routing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub zones: Vec<ZoneStatus>,
    /// The seeds, with one entry for each address.
    pub seeds: Vec<SeedStatus>,
    /// A message about instances that are missing from the member list. Present if a ring in a store other than gossip
    /// has more instances than there are live members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unseen: Option<String>,
    /// The names of the observers. An observer also lists its own ID, even without gossip.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub observers: BTreeSet<String>,
}

/// One member of the gossip cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberStatus {
    /// The member's name.
    pub name: String,
    /// The member's gossip address, if it has announced one.
    pub address: Option<String>,
    /// The member's state, as seen by this node.
    pub state: MemberState,
    /// The member's incarnation number.
    pub incarnation: u32,
    /// The URL of the member's HTTP API, if announced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api: Option<String>,
    /// The member's zone: the one it announces for zone-aware routing, or else that of its ring instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// The member's role in zone-aware routing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<NodeRole>,
    /// The member's metadata, as text, or as `0x` and hexadecimal digits if it is not UTF-8.
    pub meta: String,
    /// The label of the member's last packet, encoded like `meta`, or empty if it had none. `None` for this node and
    /// for members from which no packet has been received.
    pub label: Option<String>,
    /// The six memberlist version numbers that the member announced, if known.
    pub protocol: Option<[u8; 6]>,
    /// How the last successful probe reached the member. `None` for this node and for members that are not live.
    pub reached_by: Option<ProbeWay>,
    /// The time spent in the current state, in milliseconds.
    pub since_ms: u64,
}

/// The response to `GET /api/v1/keys` and to every change of the gossip keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Keys {
    /// The node's member name.
    pub node: String,
    /// Whether the node rejects unencrypted gossip.
    pub verify_incoming: bool,
    /// Whether the node encrypts outgoing gossip.
    pub verify_outgoing: bool,
    /// The installed keys. The first one encrypts.
    pub keys: Vec<KeyStatus>,
    /// The names of the cluster's live members.
    pub members: Vec<String>,
}

/// The body of `POST /api/v1/keys`. Does not implement `Debug`, to keep the key out of logs.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct InstallKey {
    /// The key in base64.
    pub key: String,
}

/// The response to `GET /api/v1/rings`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Rings {
    /// The rings, in the order of the configuration.
    pub rings: Vec<RingStatus>,
}

/// The response to `GET /api/v1/rings/{name}/lookup`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Lookup {
    /// The key, or `None` if the request gave a hash.
    pub key: Option<String>,
    /// The hash that was looked up.
    pub hash: u32,
    /// The operation for which owners were selected.
    pub operation: Operation,
    /// The owners.
    pub instances: Vec<Owner>,
    /// The number of owners that may fail without losing the quorum.
    pub max_errors: usize,
}

/// The response to `GET /api/v1/rings/{name}/shard`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TenantShard {
    /// The tenant.
    pub tenant: String,
    /// The instances in the tenant's shard, sorted by ID.
    pub instances: Vec<Owner>,
}

/// An instance that owns a key, or is in a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Owner {
    /// The instance's ID.
    pub id: String,
    /// The address at which peers reach the application.
    pub address: String,
    /// The instance's availability zone.
    pub zone: String,
    /// The instance's state.
    pub state: InstanceState,
    /// `READONLY` for Cortex's state of that name, which `state` serialises as `UNKNOWN(5)`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state_name: Option<String>,
}

impl Owner {
    pub(super) fn of(instance: &RingInstance) -> Self {
        Self {
            id: instance.id.to_string(),
            address: instance.addr.to_string(),
            zone: instance.zone.to_string(),
            state: instance.state,
            state_name: InstanceStatus::name_of(instance.state),
        }
    }
}

/// The response to `GET /api/v1/partition-rings`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PartitionRings {
    /// The rings, in the order of the configuration.
    pub partition_rings: Vec<PartitionRingStatus>,
}

/// The body of `PUT /api/v1/partition-rings/{name}/{partition}`. Fields that are `None` are left unchanged.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChangePartition {
    /// The new state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<PartitionState>,
    /// Whether to lock or unlock the state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state_change_locked: Option<bool>,
}

/// The response to `PUT` and `DELETE /api/v1/rings/{name}/read-only`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReadOnly {
    /// Whether this node's instance is read-only.
    pub read_only: bool,
    /// A warning about the effects of the change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// The response to `POST /api/v1/rings/{name}/forget/{id}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Forgotten {
    /// Whether the instance was in the ring.
    pub forgotten: bool,
    /// A warning about the effects of the change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// The response to `GET /api/v1/migration`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Migration {
    /// The node's store, or `multi` if it has two.
    pub store: StoreName,
    /// The node's migration stage. `None` if it has only one store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stage: Option<Stage>,
    /// The guided migration that the node takes part in, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub guided: Option<GuidedMove>,
    /// The detailed migration status.
    #[serde(flatten)]
    pub progress: Progress,
    /// For each ring, statistics of the lookups that were compared between both stores.
    pub shadow_lookups: Vec<ShadowStatus>,
    /// The runtime configuration, if a file is configured.
    pub runtime_config: Option<RuntimeView>,
}

/// A node's migration status.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Progress {
    /// The node has two stores.
    Multi(Box<MigrationStatus>),
    /// The node has one store.
    Solo {
        /// Always `solo`.
        phase: Solo,
        /// The store.
        primary: StoreName,
        /// Always `false`.
        mirror_enabled: bool,
    },
}

/// The phase of a node with one store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Solo {
    /// No migration is configured.
    #[default]
    Solo,
}

/// The response to `POST /api/v1/migration/restore`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RestoreBegun {
    /// Always `true`.
    pub begun: bool,
}

/// The response to `GET /api/v1/actors`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Actors {
    /// The actors of the supervision tree, in start order.
    pub actors: Vec<ActorStatus>,
    /// The node's uptime in milliseconds.
    pub uptime_ms: u64,
}

/// The response to `POST /api/v1/drills/{actor}`, which injects a fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Drill {
    /// The actor.
    pub actor: String,
    /// The injected fault.
    pub fault: Fault,
}

/// An event from `/api/v1/events`, for clients that only track rings. [`NodeEvent`](crate::NodeEvent) has all events.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
#[non_exhaustive]
pub enum RingEvent {
    /// The set of instances, their tokens or their states changed.
    RingChanged {
        /// The ring's name.
        ring: String,
    },
    /// Any other event.
    #[serde(other)]
    Other,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;
    use crate::node::NodeEvent;

    #[test]
    fn ring_change_is_distinguished_from_other_events() {
        let read = |event: NodeEvent| serde_json::from_value::<RingEvent>(json!(event)).unwrap();
        let changed = NodeEvent::RingChanged { ring: "r".to_owned(), instances: 3 };
        assert_eq!(read(changed), RingEvent::RingChanged { ring: "r".to_owned() });
        assert_eq!(read(NodeEvent::MemberLeft { name: "a".to_owned() }), RingEvent::Other);
    }

    #[test]
    fn single_store_status_deserializes_as_solo_and_not_as_a_migration() {
        let answer = json!({
            "store": "memberlist", "phase": "solo", "primary": "memberlist", "mirror_enabled": false,
            "shadow_lookups": [], "runtime_config": null,
        });
        let read: Migration = serde_json::from_value(answer.clone()).unwrap();
        assert!(matches!(read.progress, Progress::Solo { .. }), "{read:?}");
        assert_eq!(json!(read), answer);
        let broken = json!({ "store": "multi", "phase": "dual", "primary": "consul", "mirror_enabled": true });
        assert!(serde_json::from_value::<Migration>(broken).is_err());
    }
}
