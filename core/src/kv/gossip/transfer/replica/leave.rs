//! Offloads the keys of a scope to a member that stays.

use std::time::{Duration, Instant};

use super::{MAX_ATTEMPTS, Needs, Replica, View};
use crate::kv::gossip::GossipStore;
use crate::kv::gossip::durability::peer_copy::PeerCopy;
use crate::kv::gossip::durability::report::Standing;
use crate::kv::gossip::transfer::pass::Direction;
use crate::wire::NodeName;

/// Age at which a node that waits to leave requests a peer's summary again.
const LEAVING_SUMMARY_LIFETIME: Duration = Duration::from_millis(200);

/// How long a leaving node waits for the first summaries.
const LEAVING_SUMMARY_TIMEOUT: Duration = Duration::from_secs(3);

/// How long after a page a leaving node expects the request for the next one.
const NEXT_PAGE_TIMEOUT: Duration = Duration::from_secs(5);

impl Replica {
    pub(crate) fn leave(&mut self, now: Instant, store: &GossipStore) {
        self.is_offloading = self.local.standing != Standing::CatchingUp && store.summary(&self.local.scope).keys > 0;
        if self.is_offloading {
            self.progress_at = now;
            self.pass = None;
            self.repair_with = None;
            self.copies.clear();
        }
    }

    pub(super) fn offload(&mut self, view: View<'_>) -> Needs {
        let is_successor = |copy: &PeerCopy| copy.is_served() && !copy.summary.leaving;
        let may_respond =
            |peer: &NodeName| !self.copies.contains_key(peer) && view.failed_attempts(peer) < MAX_ATTEMPTS;
        let awaits_summary = view.peers().any(may_respond) && view.since(self.progress_at) < LEAVING_SUMMARY_TIMEOUT;
        let is_safe = self.copies.values().any(|copy| is_successor(copy) && copy.merged);
        let is_serving = self.served_at.is_some_and(|at| view.since(at) < NEXT_PAGE_TIMEOUT);
        let has_heir = self.awaited().is_some();
        if is_safe || (!has_heir && !awaits_summary && !is_serving) {
            self.is_offloading = self.delivery.is_some();
            self.is_shared = is_safe;
            return Needs::default();
        }
        Needs {
            summaries: self.outdated(view, LEAVING_SUMMARY_LIFETIME),
            pass: self.pass_with(view, Direction::Both, is_successor),
        }
    }

    /// Returns a member that has the scope's type and stays in the cluster.
    pub(crate) fn awaited(&self) -> Option<&NodeName> {
        let stays = |copy: &PeerCopy| !copy.summary.leaving && copy.summary.standing() != Standing::Unregistered;
        self.copies.iter().find(|(_, copy)| stays(copy)).map(|(peer, _)| peer)
    }
}
