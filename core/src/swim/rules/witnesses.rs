//! Decides whether a member's report of a death is believed.
//!
//! A member that is cut off declares its healthy peers dead, and spreads those verdicts when the network heals. The
//! accused never saw the suspicion and had no chance to refute it, so such a verdict counts only as a suspicion.

use std::collections::BTreeMap;
use std::time::Instant;

use super::suspicions::longest_timeout;
use crate::swim::shared::Shared;
use crate::wire::message::{Dead, MemberState, NodeName};

/// The members that were unreachable a short time ago.
#[derive(Debug, Default)]
pub(super) struct Witnesses {
    doubted_until: BTreeMap<NodeName, Instant>,
}

impl Witnesses {
    /// Records that an unreachable member has announced itself.
    pub(super) fn record_return(&mut self, now: Instant, name: &NodeName, shared: &Shared) {
        self.doubted_until.retain(|_, until| now < *until);
        // Its suspicions can run for one more timeout. A second one leaves time for the verdicts to spread.
        self.doubted_until.insert(name.clone(), now + longest_timeout(shared).saturating_mul(2));
    }

    /// Returns whether `dead` accuses a live peer, and comes from a member that may have been cut off.
    pub(super) fn doubts(&self, now: Instant, dead: &Dead, shared: &Shared) -> bool {
        let is_leave = dead.node == dead.from;
        let is_live = shared.members.get(&dead.node).is_some_and(|member| member.is_live());
        if is_leave || !is_live || shared.is_self(&dead.node) {
            return false;
        }
        is_unreachable(&dead.from, shared) || self.doubted_until.get(&dead.from).is_some_and(|until| now < *until)
    }
}

/// Returns whether a current or former member is suspected or dead.
pub(super) fn is_unreachable(name: &NodeName, shared: &Shared) -> bool {
    matches!(shared.members.last_state(name), Some(MemberState::Suspect | MemberState::Dead))
}
