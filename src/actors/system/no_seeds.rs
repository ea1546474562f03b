//! Reports a gossip node that has no seeds and that no member has contacted.
//!
//! Such a node may be meant to run alone, so it normally gets only a notice. In a migration, the other store shows
//! whether it has peers that it should gossip with.

use std::sync::Arc;
use std::time::Duration;

use annulus_core::wording::list_names;

use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;
use crate::actors::membership::shared::MembershipShared;
use crate::actors::ring::watcher::shared::RingShared;

/// Interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum instances listed in the problem text.
const MAX_LISTED_INSTANCES: usize = 3;

/// Returns the text of the notice `no_seeds`, if it applies.
pub(crate) fn notice(gossip: &MembershipShared) -> Option<String> {
    is_alone(gossip).then(|| {
        "This node has no seeds and knows no other member, so it forms a gossip cluster of its own. Unless it should \
         run alone, list other nodes in memberlist.join_members."
            .to_owned()
    })
}

/// Raises `alone` while a node without seeds or members shares a ring with other live instances. Never returns.
pub(crate) async fn run_checks(gossip: Arc<MembershipShared>, rings: Vec<Arc<RingShared>>) {
    let subject = gossip.local.name.as_str();
    let mut alone_since = None;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let now = gossip.env.instant();
        alone_since = is_alone(&gossip).then(|| alone_since.unwrap_or(now));
        let alone_for = alone_since.map(|since| now.saturating_duration_since(since));
        match alone_for.and_then(|alone_for| rings.iter().find_map(|ring| isolation(ring, alone_for))) {
            Some(text) => gossip.events.raise(ProblemCode::Alone, subject, Severity::Warning, text),
            None => gossip.events.clear(ProblemCode::Alone, subject),
        }
    }
}

fn is_alone(gossip: &MembershipShared) -> bool {
    !gossip.has_seeds() && !gossip.members.load().has_live_peers()
}

/// Returns the problem text if `ring` has other live instances. Waits for a heartbeat timeout, because the instances of
/// members that have just died still look alive.
fn isolation(ring: &RingShared, alone_for: Duration) -> Option<String> {
    let snapshot = ring.snapshot.load_full();
    if alone_for <= snapshot.options().heartbeat_timeout {
        return None;
    }
    let live = snapshot.heartbeats().filter(|(_, last)| last.fresh).map(|(one, _)| &*one.id);
    let others: Vec<&str> = live.filter(|id| ring.own.as_deref() != Some(*id)).collect();
    (!others.is_empty()).then(|| {
        format!(
            "this node has no seeds and knows no other member, although ring {} also has {}. What it writes to gossip \
             reaches no other node. List other nodes in memberlist.join_members",
            ring.name,
            list_names(others.iter().copied(), others.len(), MAX_LISTED_INSTANCES)
        )
    })
}
