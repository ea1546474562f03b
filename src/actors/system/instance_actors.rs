//! The step of a graceful shutdown that stops the application's actors, after the last hand-over.

use futures_util::future::join_all;

use super::System;
use crate::actors::heartbeat::shared::HeartbeatShared;

impl System {
    /// Stops the actors of all rings concurrently. Returns a description of each failure.
    pub(super) async fn stop_instance_actors(&self) -> Vec<String> {
        let instances = self.rings.iter().filter_map(|ring| ring.heartbeat.as_deref());
        join_all(instances.map(stop)).await.into_iter().flatten().collect()
    }
}

async fn stop(instance: &HeartbeatShared) -> Option<String> {
    let has_stopped = instance.actors.stop().await;
    let ring = &instance.ring;
    (!has_stopped).then(|| format!("ring {ring}: the instance's actors did not stop in time; their thread is blocked"))
}
