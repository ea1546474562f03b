//! The leader gives each decision to every node directly, as a write with a concern: it need not wait for gossip, and
//! each confirmation says what time it is at the node.

use std::collections::BTreeSet;
use std::time::Duration;

use annulus_core::guide::{Chain, Epoch, EpochId, Step};
use annulus_core::kv::Value;

use super::shared::GuideShared;
use crate::actors::protocol::SayInShort;

/// How often a node is told, and how long its confirmation is waited for each time. The silent hear it from the stores.
const ATTEMPTS: u32 = 3;
const WAIT: Duration = Duration::from_millis(250);

/// While the fleet is asked, clocks are compared again after this time: somebody may have set them.
const AGAIN: Duration = Duration::from_secs(5);

/// Tells all nodes of a decision, if that is due, and notes how far their clocks are off.
pub(super) async fn all(shared: &GuideShared, id: &EpochId, epoch: &Epoch) {
    if !is_due(shared, id, epoch) {
        return;
    }
    let (gossip, members) = (&shared.gossip, shared.members.load_full());
    let (number, mut confirmations) = gossip.confirmations.enter();
    let Some(message) = gossip.to_keep(&shared.key, &Value::new(Chain::from(vec![epoch.clone()])), number) else {
        return;
    };
    let able =
        members.list.iter().filter(|one| one.is_live() && one.reads_compact() && one.name.as_str() != shared.own);
    let mut silent: BTreeSet<_> = able.map(|member| member.name.clone()).collect();
    let sent = shared.env.now().unix_millis();
    for _ in 0..ATTEMPTS {
        silent.iter().for_each(|node| gossip.say(SayInShort::To(node.clone(), message.clone())));
        let deadline = tokio::time::Instant::from_std(shared.env.instant() + WAIT);
        while !silent.is_empty() {
            let Ok(Some(kept)) = tokio::time::timeout_at(deadline, confirmations.recv()).await else { break };
            if silent.remove(&kept.by) {
                // A right clock was read between question and answer, however slow the network is.
                let nearest = kept.unix_millis.min(shared.env.now().unix_millis()).max(sent);
                shared.state.lock().clocks.insert(kept.by.to_string(), kept.unix_millis.saturating_sub(nearest));
            }
        }
    }
}

fn is_due(shared: &GuideShared, id: &EpochId, epoch: &Epoch) -> bool {
    let (mut state, now) = (shared.state.lock(), shared.env.instant());
    let asks = matches!(epoch.step, Step::Prepare { .. } | Step::Commit { only: Some(_), .. });
    let is_due = state
        .told
        .as_ref()
        .is_none_or(|(told, at)| told != id || (asks && now.saturating_duration_since(*at) >= AGAIN));
    if is_due {
        state.told = Some((id.clone(), now));
    }
    is_due
}
