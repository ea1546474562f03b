//! Waits until the local snapshot of the ring shows the state that a hand-over needs.

use std::time::Duration;

use annulus_core::ring::InstanceState;

use crate::actors::heartbeat::shared::HeartbeatShared;

/// Maximum wait for the local ring to show the instance as leaving. A Consul watch polls once a second.
const LEAVING_VISIBLE_TIMEOUT: Duration = Duration::from_secs(3);

/// Waits until local lookups stop routing to this instance, because a flush would miss later writes. The wait
/// is bounded, because the callback must run even if the store is down.
pub(super) async fn wait_until_unrouted(shared: &HeartbeatShared) {
    let patience = LEAVING_VISIBLE_TIMEOUT.min(shared.config.hand_over.unwrap_or_default() / 4);
    _ = tokio::time::timeout(patience, wait_for_own_state(shared, |own| own != Some(InstanceState::Active))).await;
}

/// Waits until the local snapshot has this instance. Snapshots of large rings are built on another thread. Until one
/// with the instance is published, the callback cannot look up the keys to warm.
pub(super) async fn wait_until_listed(shared: &HeartbeatShared) {
    wait_for_own_state(shared, |own| own.is_some()).await;
}

/// Waits until the local snapshot shows this node's instance in a state that satisfies `wanted`.
async fn wait_for_own_state(shared: &HeartbeatShared, wanted: fn(Option<InstanceState>) -> bool) {
    let own = || shared.view.snapshot.load().desc().instances.get(shared.config.id.as_str()).map(|own| own.state);
    _ = shared.view.published.subscribe().wait_for(|_| wanted(own())).await;
}
