//! The steps of a graceful shutdown that concern the application's rows and actors.

use std::sync::atomic::Ordering;

use futures_util::future::join_all;

use super::System;
use super::rings::RingEntry;

impl System {
    /// Moves the rows of every instance that unregisters, concurrently. Returns a description of each failure.
    pub(super) async fn leave_rows(&self) -> Vec<String> {
        join_all(self.rings.iter().map(leave_rows)).await.concat()
    }

    /// Stops the actors of all rings concurrently, after the last hand-over. Returns a description of each failure.
    pub(super) async fn stop_instance_actors(&self) -> Vec<String> {
        join_all(self.rings.iter().map(|ring| self.stop_actors(ring))).await.concat()
    }

    async fn stop_actors(&self, ring: &RingEntry) -> Vec<String> {
        let Some(instance) = &ring.heartbeat else { return Vec::new() };
        let has_stopped = instance.actors.stop().await;
        ring.rows.close_stores();
        let mut failures = ring.rows.wait_for_stores(self.config.memberlist.leave_timeout).await;
        if !has_stopped {
            failures.push("the instance's actors did not stop in time; their thread is blocked".to_owned());
        }
        in_ring(ring, failures)
    }
}

async fn leave_rows(ring: &RingEntry) -> Vec<String> {
    let Some(instance) = ring.heartbeat.as_ref().filter(|instance| instance.unregisters.load(Ordering::Relaxed)) else {
        return Vec::new();
    };
    let failures = ring.rows.leave(ring.config.hand_over_timeout).await;
    instance.holds_rows.store(!failures.is_empty(), Ordering::Relaxed);
    in_ring(ring, failures)
}

fn in_ring(ring: &RingEntry, failures: Vec<String>) -> Vec<String> {
    failures.into_iter().map(|failure| format!("ring {}: {failure}", ring.config.name)).collect()
}
