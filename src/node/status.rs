//! Serializable status types. They are built from published snapshots, so reading them never blocks an actor.

use std::collections::BTreeMap;
use std::time::Instant;

use annulus_core::clock::Now;
use annulus_core::cold::CollectMap as _;
use annulus_core::ring::{InstanceState, Placement, Snapshot};
use serde::{Deserialize, Serialize};

use crate::actors::diagnostics::death::Death;
use crate::actors::heartbeat::shared::OwnInstance;
use crate::actors::supervision::guard::{ActorState, ChildStatus};

/// The status of one supervised actor.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ActorStatus {
    /// The actor's name, such as `heartbeat/ingester`.
    pub name: String,
    /// The actor's current state.
    pub state: ActorState,
    /// The number of restarts, by reason.
    pub restarts: BTreeMap<String, u64>,
    /// The actor's most recent failure.
    pub last_death: Option<Death>,
    /// Time since that failure, in milliseconds.
    pub last_death_ms_ago: Option<u64>,
}

impl ActorStatus {
    pub(super) fn of(status: &ChildStatus, now: Instant) -> Self {
        let last = status.last_death();
        Self {
            name: status.name.clone(),
            state: status.state(),
            restarts: status.restarts().into_iter().map(|(reason, count)| (reason.to_owned(), count)).collect_map(),
            last_death_ms_ago: last
                .as_ref()
                .map(|(at, _)| u64::try_from(now.saturating_duration_since(*at).as_millis()).unwrap_or(u64::MAX)),
            last_death: last.map(|(_, death)| death),
        }
    }

    /// Returns the number of restarts for all reasons.
    #[must_use]
    pub fn total_restarts(&self) -> u64 {
        self.restarts.values().sum()
    }
}

/// A serializable summary of a ring.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RingStatus {
    /// The ring's name.
    pub name: String,
    /// A hash of the ring that excludes heartbeats. Rings with equal digests assign keys to the same owners.
    pub digest: String,
    /// The number of replicas per key, as configured on this node.
    pub replication_factor: usize,
    /// Whether a key's replicas are placed in different zones.
    pub zone_awareness: bool,
    /// The rules by which replicas are placed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub placement: Placement,
    /// The instances, sorted by id.
    pub instances: Vec<InstanceStatus>,
    /// The status of this node's instance, or `None` if the node only reads the ring.
    pub own: Option<OwnInstance>,
}

/// The status of one instance in a ring.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct InstanceStatus {
    /// The instance's id.
    pub id: String,
    /// The instance's lifecycle state.
    pub state: InstanceState,
    /// The address at which the application's peers reach the instance.
    pub address: String,
    /// The instance's zone (failure domain).
    pub zone: String,
    /// Unix time of the last heartbeat, in seconds.
    pub timestamp: i64,
    /// Age of the last heartbeat, in seconds. Negative if the timestamp is ahead of this node's clock.
    pub heartbeat_age_s: i64,
    /// Whether the last heartbeat is recent enough.
    pub healthy: bool,
    /// Whether the heartbeat is so far in the future that this node does not accept it as a sign of life. dskit nodes
    /// (Mimir, Loki, Tempo) still count such an instance as healthy until it is forgotten.
    pub dated_ahead: bool,
    /// Unix time of registration, in seconds, or 0 if unknown.
    pub registered_timestamp: i64,
    /// Whether the instance is marked read-only.
    pub read_only: bool,
    /// The number of tokens.
    pub tokens: usize,
    /// The tokens themselves, if they were requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_list: Option<Vec<u32>>,
    /// The instance's share of the key space, from 0 to 1, among the tokens of its zone.
    pub ownership: f64,
    /// `READONLY` for Cortex's state of that name, which `state` serialises as `UNKNOWN(5)`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state_name: Option<String>,
}

impl InstanceStatus {
    /// Returns the `state_name` for `state`.
    pub(crate) fn name_of(state: InstanceState) -> Option<String> {
        (state == InstanceState::READONLY).then(|| state.to_string())
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl RingStatus {
    /// Returns whether most instances look dead, which suggests that the node is cut off. Instances that have stopped
    /// in order do not count.
    #[doc(hidden)]
    #[must_use]
    pub fn is_mostly_dead(&self) -> bool {
        let healthy = self.instances.iter().filter(|one| one.healthy);
        let dead = self.instances.iter().filter(|one| !one.healthy && one.state != InstanceState::Leaving);
        dead.count() > healthy.count()
    }

    pub(super) fn of(name: &str, snapshot: &Snapshot, own: Option<OwnInstance>, now: Now) -> Self {
        let ownership = snapshot.ownership().into_iter().collect_map();
        let instances = snapshot.heartbeats().map(|(instance, heartbeat)| InstanceStatus {
            id: instance.id.to_string(),
            state: instance.state,
            address: instance.addr.to_string(),
            zone: instance.zone.to_string(),
            timestamp: heartbeat.timestamp,
            heartbeat_age_s: now.unix_secs().saturating_sub(heartbeat.timestamp),
            healthy: heartbeat.fresh,
            dated_ahead: heartbeat.dated_ahead,
            registered_timestamp: instance.registered_timestamp,
            read_only: instance.read_only,
            tokens: instance.tokens.len(),
            token_list: None,
            ownership: ownership.get(&instance.id).copied().unwrap_or_default(),
            state_name: InstanceStatus::name_of(instance.state),
        });
        Self {
            name: name.to_owned(),
            digest: format!("{:032x}", snapshot.digest()),
            replication_factor: snapshot.options().replication_factor,
            zone_awareness: snapshot.options().zone_awareness,
            placement: snapshot.placement(),
            instances: instances.collect(),
            own,
        }
    }
}
