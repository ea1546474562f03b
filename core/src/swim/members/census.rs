//! The size of the fleet that a majority refers to.
//!
//! Counting the live members is not enough: a node that is cut off sees its peers fail one by one, and would end as a
//! majority of one. Failed members therefore count until more than half of the fleet has answered a probe since the
//! last failure. A member that leaves in order stops counting at once.
//!
//! The fleet's size is the largest number of members that are known to have run at the same time. A crashed process and
//! its replacement under another name thus count once, even if the crash is noticed after the replacement has joined.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use super::member::Member;
use super::table::MAX_MEMBERS;
use crate::cold::ColdSort as _;
use crate::wire::message::{MemberState, NodeName};

/// Tracks which of the other members count towards a majority. Observers never do.
#[derive(Debug, Default)]
pub struct Census {
    peers: BTreeMap<NodeName, Peer>,
    missing: Arc<Missing>,
}

/// The failed members that still count.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Missing {
    /// Their names, sorted.
    pub names: Vec<NodeName>,
    /// The size of the fleet with them, or 0 if there are none.
    pub fleet_size: usize,
}

#[derive(Clone, Copy, Debug)]
struct Peer {
    joined: Instant,
    answered: Option<Instant>,
    failed: Option<Instant>,
}

impl Census {
    /// Takes in the complete member list, which must be sorted by name.
    pub fn members_changed(&mut self, now: Instant, local: &NodeName, members: &[Arc<Member>]) {
        self.peers.retain(|name, peer| {
            let found = members.binary_search_by(|member| member.name.cmp(name)).ok().map(|at| &members[at]);
            let is_live = found.is_some_and(|member| member.is_live());
            peer.failed = if is_live { None } else { peer.failed.or(Some(now)) };
            !found.is_some_and(|member| member.state == MemberState::Left || member.is_observer())
        });
        if self.peers.len() > MAX_MEMBERS {
            self.peers.retain(|_, peer| peer.failed.is_none() || peer.answered.is_some());
        }
        for member in members.iter().filter(|member| member.is_live() && !member.is_observer()) {
            if member.name != *local && !self.peers.contains_key(&member.name) {
                self.peers.insert(member.name.clone(), Peer { joined: now, answered: None, failed: None });
            }
        }
        self.recount();
    }

    /// Records that a member has answered a probe.
    pub fn answered(&mut self, now: Instant, name: &NodeName) {
        if let Some(peer) = self.peers.get_mut(name) {
            peer.answered = Some(now);
        }
        if !self.missing.names.is_empty() {
            self.recount();
        }
    }

    /// Stops counting the members that had failed when an operator accepted their loss.
    pub fn forget_failures_before(&mut self, accepted: Instant) {
        if !self.missing.names.is_empty() {
            self.peers.retain(|_, peer| peer.failed.is_none_or(|at| at > accepted));
            self.recount();
        }
    }

    /// Returns the failed members that still count. The allocation stays the same until they change.
    #[must_use]
    pub fn missing(&self) -> &Arc<Missing> {
        &self.missing
    }

    fn recount(&mut self) {
        let mut missing = Missing::default();
        if let Some(last_failure) = self.peers.values().filter_map(|peer| peer.failed).max() {
            // A peer that failed before it ever answered still shows that this node was not alone.
            let fleet_size = 1 + self.most_concurrent_peers().max(1);
            let is_present = |peer: &&Peer| peer.failed.is_none() && peer.answered > Some(last_failure);
            let present = 1 + self.peers.values().filter(is_present).count();
            if 2 * present > fleet_size {
                self.peers.retain(|_, peer| peer.failed.is_none());
            } else {
                let failed = self.peers.iter().filter(|(_, peer)| peer.failed.is_some());
                missing = Missing { names: failed.map(|(name, _)| name.clone()).collect(), fleet_size };
            }
        }
        if missing != *self.missing {
            self.missing = Arc::new(missing);
        }
    }

    /// A peer is known to have run from its join to its last answer.
    fn most_concurrent_peers(&self) -> usize {
        let proven = self.peers.values().filter(|peer| peer.answered.is_some());
        let mut joins: Vec<Instant> = proven.clone().map(|peer| peer.joined).collect();
        let mut ends: Vec<Instant> = proven.filter_map(|peer| peer.answered).collect();
        joins.cold_sort_by(Ord::cmp);
        ends.cold_sort_by(Ord::cmp);
        let running_at = |(earlier, join): (usize, &Instant)| earlier + 1 - ends.partition_point(|end| end < join);
        joins.iter().enumerate().map(running_at).max().unwrap_or(0)
    }
}
