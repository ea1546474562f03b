//! The health of partition owners, and the faults of a partition ring that need an operator.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::desc::{PartitionState, instance_of};
use super::future_timestamps::future_writes;
use super::ring::PartitionRing;
use super::tokens::TokenSource;
use crate::clock::Now;
use crate::ring::lookup::snapshot::Snapshot;

/// The health of a partition's owner, according to the instance ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
#[non_exhaustive]
pub enum OwnerHealth {
    /// The instance has a recent heartbeat.
    Healthy,
    /// The instance's heartbeat has timed out.
    Unhealthy,
    /// The instance is not in the instance ring. It has left or was forgotten.
    Missing,
    /// The node reads no instance ring, or excludes the instance's zone.
    #[serde(other)]
    Unknown,
}

impl OwnerHealth {
    /// Returns `true` if the owner is known not to be running.
    #[must_use]
    pub const fn is_down(self) -> bool {
        matches!(self, Self::Unhealthy | Self::Missing)
    }
}

impl PartitionRing {
    /// Iterates over the ids of a partition's owners and their health in the instance ring `instances`.
    pub fn owner_health<'a>(
        &'a self,
        partition: i32,
        instances: Option<&'a Snapshot>,
    ) -> impl Iterator<Item = (&'a str, OwnerHealth)> {
        self.owners(partition).iter().map(move |id| (&**id, health(instance_of(id, partition), instances)))
    }
}

fn health(id: &str, instances: Option<&Snapshot>) -> OwnerHealth {
    let Some(instances) = instances else { return OwnerHealth::Unknown };
    match instances.heartbeat(id) {
        Some(heartbeat) if heartbeat.fresh => OwnerHealth::Healthy,
        Some(_) => OwnerHealth::Unhealthy,
        None if instances.desc().instances.get(id).is_some_and(|one| !one.state.is_left()) => OwnerHealth::Unknown,
        None => OwnerHealth::Missing,
    }
}

/// The faults of a partition ring. Those that an instance restart can cause count only once they have outlasted one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartitionFaults {
    /// Whether no partition is ACTIVE, so that no key can be written.
    pub none_active: bool,
    /// The ACTIVE partitions without a running owner.
    pub unserved: Vec<i32>,
    /// The INACTIVE partitions that are due for removal, but are kept because they still have owners. None of those
    /// owners is running.
    pub retained: Vec<i32>,
    /// The partitions whose tokens this version cannot derive, so that they get no keys.
    pub unknown_tokens: Vec<i32>,
    /// Descriptions of the states, locks and owners whose timestamps are in the future.
    pub dated_ahead: Vec<String>,
}

/// Tracks how long the faults of a partition ring have lasted.
#[derive(Clone, Debug)]
pub struct PartitionMonitor {
    grace: Duration,
    activation: Duration,
    delete_after: Duration,
    none_active_since: Option<Instant>,
    /// Since when each partition has had no running owner.
    down_since: BTreeMap<i32, Instant>,
}

impl PartitionMonitor {
    /// Creates a monitor that reports a fault once it has lasted for `grace`. A ring without an ACTIVE partition is
    /// allowed `activation` on top of that. `delete_after` is how long a partition stays INACTIVE before it is removed,
    /// or zero for never.
    #[must_use]
    pub const fn new(grace: Duration, activation: Duration, delete_after: Duration) -> Self {
        Self { grace, activation, delete_after, none_active_since: None, down_since: BTreeMap::new() }
    }

    /// Evaluates the ring. Call it periodically.
    pub fn check(&mut self, now: Now, ring: &PartitionRing, instances: Option<&Snapshot>) -> PartitionFaults {
        let age = |since: Instant| now.mono.saturating_duration_since(since);
        let dated_ahead = future_writes(ring.desc(), now.unix_secs());
        let mut faults = PartitionFaults { dated_ahead, ..PartitionFaults::default() };
        if ring.in_state(PartitionState::Active).next().is_some() {
            self.none_active_since = None;
        } else {
            let since = *self.none_active_since.get_or_insert(now.mono);
            faults.none_active = age(since) >= self.grace.saturating_add(self.activation);
        }
        let before = std::mem::take(&mut self.down_since);
        for (number, partition) in ring.desc().live() {
            if TokenSource::of(number, partition) == TokenSource::Unknown {
                faults.unknown_tokens.push(number);
            }
            if !ring.owner_health(number, instances).all(|(_, health)| health.is_down()) {
                continue;
            }
            let since = before.get(&number).copied().unwrap_or(now.mono);
            self.down_since.insert(number, since);
            if age(since) < self.grace {
                continue;
            }
            let in_state = u64::try_from(now.unix_secs().saturating_sub(partition.state_timestamp)).unwrap_or(0);
            let expired = !self.delete_after.is_zero() && in_state > self.delete_after.as_secs();
            match partition.state {
                PartitionState::Active => faults.unserved.push(number),
                PartitionState::Inactive if expired && !ring.owners(number).is_empty() => faults.retained.push(number),
                _ => {}
            }
        }
        faults
    }
}
