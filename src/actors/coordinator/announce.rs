//! Sends each decision from the leader directly to every node, as a write that requires confirmation. This avoids the
//! gossip delay, and each confirmation carries the node's clock.

use std::collections::BTreeSet;
use std::time::Duration;

use annulus_core::guide::{Chain, Epoch, EpochId};
use annulus_core::wire::compact::Outbound;

use super::shared::GuideShared;

/// Maximum attempts to send a decision to each node. Each waits `CONFIRM_TIMEOUT` for a confirmation. Nodes that do not
/// confirm get the decision from the stores.
const ATTEMPTS: u32 = 3;
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(250);

/// Sends a decision directly to all live peers that support the compact encoding, if an announcement is due.
///
/// Uses the timestamp in each peer's confirmation to estimate that peer's clock offset.
pub(super) async fn all(shared: &GuideShared, id: &EpochId, epoch: &Epoch) {
    if !shared.state.lock().should_announce((id, epoch), shared.env.instant()) {
        return;
    }
    let gossip = &shared.gossip;
    let members = shared.members.load_full();
    let (number, mut confirmations) = gossip.confirmations.register();
    let Some(message) = gossip.store_request(&shared.key, &shared.value_of(Chain::from(vec![epoch.clone()])), number)
    else {
        return;
    };
    let able =
        members.list.iter().filter(|one| one.is_live() && one.reads_compact() && one.name.as_str() != shared.own);
    let mut silent: BTreeSet<_> = able.map(|member| member.name.clone()).collect();
    let sent = shared.env.now().unix_millis();
    for _ in 0..ATTEMPTS {
        silent
            .iter()
            .for_each(|node| gossip.send_compact(Outbound::ToMember { to: node.clone(), bytes: message.clone() }));
        let deadline = tokio::time::Instant::from_std(shared.env.instant() + CONFIRM_TIMEOUT);
        while !silent.is_empty() {
            let Ok(Some(kept)) = tokio::time::timeout_at(deadline, confirmations.recv()).await else { break };
            if silent.remove(&kept.by) {
                shared.state.lock().confirmed(kept.by.as_str(), kept.unix_millis, sent, shared.env.now());
            }
        }
    }
}
