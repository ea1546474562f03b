//! Ends a catch-up that has stalled, on an operator's order.

use annulus_core::kv::gossip::transfer::Purpose;

use crate::actors::protocol::SkipCatchUp;
use crate::actors::supervision::ask::ask;
use crate::node::Node;

impl Node {
    /// Stops waiting for values from other members, and accepts this node's keys as complete. This clears the problems
    /// `catch_up_stalled` and `catch_up_incomplete`. A durable node that waits for other disks loads its own.
    ///
    /// **Keys that have not arrived then read as absent**, and are lost once the members that have them stop.
    ///
    /// A node that is not waiting ends the doubts that it knows of, on all members and for good, and logs each one.
    /// They are the problems `disk_outdated`, `disk_set_aside` and `values_lost`. It also accepts the live members as
    /// the whole fleet, which ends `export_blocked`. This is what `annulus kv accept-loss` does.
    pub async fn skip_catch_up(&self) {
        self.skip_and_list_doubts().await;
    }

    /// Like [`Node::skip_catch_up`]. Returns the descriptions of the doubts that have ended.
    pub(crate) async fn skip_and_list_doubts(&self) -> Vec<String> {
        let Some(gossip) = &self.system.gossip else { return Vec::new() };
        let Ok(Some(mut ended)) = ask(gossip.actor.clone(), u32::MAX, || SkipCatchUp).await else { return Vec::new() };
        ended.extend(self.system.review_rosters(Purpose::AcceptLoss).await.unwrap_or_default().accepted);
        for doubt in &ended {
            tracing::info!(?doubt, "an operator ended a doubt about the values");
        }
        if let Some(held) = &self.system.held_values {
            held.check().await;
        }
        ended
    }

    /// Returns the state of each registered prefix in gossip.
    #[cfg(feature = "http")]
    pub(crate) fn catch_up_status(&self) -> Vec<annulus_core::kv::gossip::transfer::ScopeStatus> {
        self.system.gossip_store().map(|gossip| gossip.catch_up.scopes()).unwrap_or_default()
    }
}
