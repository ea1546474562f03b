//! Prepares the confirmation of a removal from a missing key, while some member does not store keyless tombstones.

use std::sync::Arc;
use std::time::Duration;

use annulus_core::kv::StoreError;
use annulus_core::kv::confirmation::Concern;

use super::confirm::request_copies;
use crate::actors::gossip::shared::GossipShared;
use crate::node::Node;

/// The longest wait for all members to confirm that they lack a key.
const MAX_WAIT: Duration = Duration::from_secs(1);

impl Node {
    /// Creates the key for the tombstones of such a removal, unless every member confirms that it lacks the key too.
    /// No other member would store them otherwise. Returns the time that remains of `within`.
    pub(super) async fn store_unshared_removal(
        &self,
        gossip: &Arc<GossipShared>,
        key: &str,
        within: Duration,
    ) -> Result<Duration, StoreError> {
        let unshared = || gossip.read(|store| store.unshared_removal(self.now(), key));
        if unshared().is_none() {
            return Ok(within);
        }

        let began = self.now().mono;
        if !self.all_confirm_removal(gossip, key, MAX_WAIT.min(within / 2)).await {
            // The key may have arrived meanwhile.
            let tombstones = unshared();
            if let Some(tombstones) = tombstones {
                self.store().join(key, tombstones).await?;
            }
        }
        Ok(within.saturating_sub(self.now().mono.saturating_duration_since(began)))
    }

    async fn all_confirm_removal(&self, gossip: &Arc<GossipShared>, key: &str, within: Duration) -> bool {
        let now = self.now();
        let claim = gossip.read(|store| store.claim_removals(now, key).filter(|_| !store.may_miss_keys(now)));
        let Some(claim) = claim else { return false };

        let mut tally = self.tally_of_copies(gossip, key, Concern::Nodes(1));
        tally.concern = Concern::Nodes(tally.by.len() + tally.able().count());
        let tally = self.collect(gossip.clone(), claim, tally, request_copies, within).await;
        tally.is_ok_and(|tally| tally.is_enough())
    }
}
