//! Handlers for partition rings.

use std::time::Duration;

use annulus_core::ring::partition::{OwnerHealth, PartitionRing, PartitionState};

use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::http::response::{Response, json};
use crate::http::types::{ChangePartition, Forgotten, PartitionRings};
use crate::node::{Node, PartitionRingError, PartitionRingHandle};

pub(crate) async fn list(call: Call) -> Result<Response, ApiError> {
    let partition_rings = call.node().partition_rings().iter().map(PartitionRingHandle::status).collect();
    Ok(json(&PartitionRings { partition_rings }))
}

pub(crate) async fn show(call: Call) -> Result<Response, ApiError> {
    Ok(json(&ring(call.node(), call.name("name"))?.status()))
}

pub(crate) async fn change(call: Call) -> Result<Response, ApiError> {
    call.allow_only(&["if_state"])?;
    let ring = ring(call.node(), call.name("name"))?;
    let number = call.name("partition");
    let partition =
        number.parse().map_err(|_| ApiError::bad_request(format!("{number:?} is not a partition number")))?;
    let body: ChangePartition = serde_json::from_slice(&call.body).map_err(|error| {
        ApiError::bad_request(format!(
            r#"the body must be {{"state": "INACTIVE"}} or {{"state_change_locked": true}}: {error}"#
        ))
    })?;
    check_state(&ring, partition, call.parameter("if_state"), body.state)?;
    if let Some(locked) = body.state_change_locked.filter(|locked| !locked) {
        ring.lock_state(partition, locked).await?;
    }
    if let Some(state) = body.state {
        ring.change_state(partition, state).await?;
    }
    if let Some(locked) = body.state_change_locked.filter(|locked| *locked) {
        ring.lock_state(partition, locked).await?;
    }
    wait_until_visible(&ring, partition, &body).await;
    Ok(json(&ring.status()))
}

pub(crate) async fn forget(call: Call) -> Result<Response, ApiError> {
    call.allow_only(&["if_unhealthy"])?;
    let ring = ring(call.node(), call.name("name"))?;
    if call.flag("if_unhealthy")? {
        check_unhealthy(&ring, call.name("id"))?;
    }
    Ok(json(&Forgotten { forgotten: forget_owner(&ring, call.name("id")).await?, warning: None }))
}

/// Fails unless the partition has the state that the client saw, or already has the `wanted` one.
pub(crate) fn check_state(
    ring: &PartitionRingHandle,
    partition: i32,
    seen: Option<&str>,
    wanted: Option<PartitionState>,
) -> Result<(), ApiError> {
    let Some(seen) = seen else { return Ok(()) };
    let seen: PartitionState = seen.parse().map_err(|error| ApiError::bad_request(format!("if_state: {error}")))?;
    match ring.snapshot().desc().partitions.get(&partition).map(|one| one.state) {
        Some(state) if state != seen && Some(state) != wanted => {
            Err(ApiError::conflict(format!("nothing was changed: partition {partition} is {state} now, not {seen}")))
        }
        _ => Ok(()),
    }
}

/// Fails if the owner `id`, or an owner of the instance `id`, is healthy.
pub(crate) fn check_unhealthy(ring: &PartitionRingHandle, id: &str) -> Result<(), ApiError> {
    let snapshot = ring.snapshot();
    let health = ring.owner_health();
    let is_healthy = |owner: &str| health.get(owner) == Some(&OwnerHealth::Healthy);
    let mut remaining = snapshot.desc().clone();
    remaining.remove_owner(id);
    let kept: Vec<&str> = remaining.live_owners().map(|(owner, _)| &**owner).collect();
    if snapshot.desc().live_owners().any(|(owner, _)| is_healthy(owner) && !kept.contains(&&**owner)) {
        return Err(ApiError::conflict(format!("the owner {id} is healthy again, so it was not forgotten")));
    }
    Ok(())
}

/// Removes an owner, and waits briefly for the local ring snapshot to change.
pub(crate) async fn forget_owner(ring: &PartitionRingHandle, id: &str) -> Result<bool, ApiError> {
    let before = ring.snapshot();
    let forgotten = ring.forget_owner(id).await?;
    if forgotten {
        let changed = ring.wait_until(|shown| shown.desc().owners != before.desc().owners);
        let _ = tokio::time::timeout(Duration::from_secs(2), changed).await;
    }
    Ok(forgotten)
}

/// Waits briefly for the change to appear in the local ring snapshot, so that the response reflects it.
pub(crate) async fn wait_until_visible(ring: &PartitionRingHandle, partition: i32, change: &ChangePartition) {
    let is_shown = |shown: &PartitionRing| {
        let known = shown.desc().partitions.get(&partition);
        known.is_none_or(|known| {
            change.state.is_none_or(|state| known.state == state)
                && change.state_change_locked.is_none_or(|locked| known.state_change_locked == locked)
        })
    };
    let _ = tokio::time::timeout(Duration::from_secs(2), ring.wait_until(is_shown)).await;
}

pub(crate) fn ring(node: &Node, name: &str) -> Result<PartitionRingHandle, ApiError> {
    node.partition_ring(name).ok_or_else(|| {
        let names: Vec<_> = node.config().partition_rings.iter().map(|ring| ring.name.as_str()).collect();
        let names = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
        ApiError::not_found(format!("there is no partition ring {name:?}; this node has: {names}"))
    })
}

impl From<PartitionRingError> for ApiError {
    fn from(error: PartitionRingError) -> Self {
        match error {
            PartitionRingError::Refused(refused) => Self::conflict(refused.to_string()),
            PartitionRingError::Store(error) => error.into(),
        }
    }
}
