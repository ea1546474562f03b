//! The step of a graceful shutdown that gives the values in gossip to the remaining members.

use std::time::Duration;

use annulus_core::kv::gossip::transfer::Purpose;
use tokio::time::{Instant, timeout, timeout_at};

use super::System;
use super::gossip_stack::GossipStack;
use crate::actors::gossip::transfers::peers;
use crate::actors::membership::seeds::Seeds;
use crate::actors::protocol::{DropTransferred, JoinSeeds, Reconnect, TransferOrder};

/// How long a node that leaves with the only copy of its values waits for a seed or a lost peer to respond.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of times that it contacts them, as long as one responds.
const RECONNECT_ATTEMPTS: u32 = 3;

impl System {
    /// Waits until a remaining member has this node's values, and then takes the node out of the rosters. Returns a
    /// description of each prefix at risk.
    pub(super) async fn offload_values(&self, limit: Duration) -> Vec<String> {
        let Some(gossip) = &self.gossip else { return Vec::new() };
        let catch_up = &gossip.store.catch_up;
        let is_primary = self.primary_catch_up().is_some();
        let begun = Instant::now();
        if is_primary {
            let _ = timeout(RECONNECT_TIMEOUT.min(limit / 2), self.find_successor(gossip)).await;
        }
        let offloaded = async {
            self.order_transfer(TransferOrder::Leave).await;
            catch_up.offloaded().await;
        };
        let _ = timeout_at(begun + limit, offloaded).await;

        // The members change the roster themselves if this takes too long. The rest of the time is for the other updates.
        let _ = timeout_at(begun + limit * 3 / 4, self.review_rosters(Purpose::Leave)).await;
        gossip.membership.do_send(DropTransferred(Box::new(catch_up.shared_keys())));

        let at_risk = catch_up.scopes().into_iter().filter_map(|scope| scope.delays_leave).filter(|_| is_primary);
        at_risk.map(|risk| format!("gossip: {risk}")).collect()
    }

    /// Tries the seeds and the lost peers, if this node has the only copy of its values.
    async fn find_successor(&self, gossip: &GossipStack) {
        // A member that has restarted counts as gone until it refutes that, which the first contact prompts it to do.
        for _ in 0..RECONNECT_ATTEMPTS {
            if !self.has_only_copy() {
                return;
            }
            let known = async { gossip.membership.send(Reconnect).await.map_or(0, |outcome| outcome.joined) };
            let (known, new) = tokio::join!(known, join_new_addresses(gossip));
            if known + new == 0 {
                return;
            }
        }
    }

    /// Returns `true` if this node has values, and knows no live member that could hold them too.
    fn has_only_copy(&self) -> bool {
        let has_values = self.gossip_store().is_some_and(|gossip| gossip.contents.has_values());
        has_values && peers(&self.members.load().list, &self.gossip_name().into()).is_empty()
    }
}

/// Resolves the seeds' names again, because they may already name this node's replacement. Contacts the addresses that
/// are new, and returns how many have responded.
async fn join_new_addresses(gossip: &GossipStack) -> usize {
    let shared = &gossip.shared;
    let mut names = Seeds::new([&shared.join_members[..], &shared.rejoin_members[..]].concat(), shared.dns_server);
    names.resolve().await;
    let mut seeds = names.addresses();
    seeds.retain(|seed| !shared.seeds.lock().contains(seed));
    gossip.membership.send(JoinSeeds { seeds, enough: Some(1) }).await.map_or(0, |outcome| outcome.joined)
}
