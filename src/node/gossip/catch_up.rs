//! An operator's ways to end a catch-up that has stalled.

use crate::actors::protocol::TransferOrder;
use crate::node::Node;

impl Node {
    /// Stops waiting for values from other members, and accepts this node's keys as complete. This clears the problems
    /// `catch_up_stalled`, `catch_up_incomplete`, `disk_outdated`, `disk_set_aside` and `values_lost`. A durable node
    /// that waits for other disks loads its own.
    ///
    /// **Keys that have not arrived then read as absent**, and are lost once the members that have them stop.
    pub async fn skip_catch_up(&self) {
        self.system.order_transfer(TransferOrder::Skip).await;
        if let Some(held) = &self.system.held_values {
            held.accept_loss().await;
        }
    }

    /// Requests these keys from the member of an older release that this node is catching up from. Such a member cannot
    /// list a large store by gossip, so list its keys with [`Store::list`](crate::kv::Store::list) or its HTTP API.
    ///
    /// Returns once the keys are queued. Does nothing unless the node is waiting for such a member.
    pub async fn catch_up_on(&self, keys: Vec<String>) {
        self.system.order_transfer(TransferOrder::FetchByName(keys)).await;
    }

    /// Returns the state of each registered prefix in gossip.
    #[cfg(feature = "http")]
    pub(crate) fn catch_up_status(&self) -> Vec<annulus_core::kv::gossip::transfer::ScopeStatus> {
        self.system.gossip.as_ref().map(|gossip| gossip.catch_up.scopes()).unwrap_or_default()
    }
}
