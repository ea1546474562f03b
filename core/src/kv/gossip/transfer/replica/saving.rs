//! Finds out whether a working disk saves a scope. A member saves only the types that it has registered.

use super::{Replica, SUMMARY_LIFETIME, View};
use crate::kv::gossip::durability::report::Standing;
use crate::wire::NodeName;

/// Whether a change of a scope would reach a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Saving {
    /// A live member with the scope's type has a working disk.
    #[default]
    Works,
    /// A member with a working disk has yet to report its types.
    Unknown,
    /// The members with a working disk lack the type, or do not respond.
    LacksType,
    /// No live member has a working disk.
    NoDisk,
}

impl Replica {
    pub(in crate::kv::gossip::transfer) fn saving(&self, view: View<'_>) -> Saving {
        let fleet = &view.store.contents.lock().fleet.current;
        let of_peer = |peer: &NodeName| match self.copies.get(peer) {
            Some(copy) if copy.summary.standing() != Standing::Unregistered => Saving::Works,
            None if view.failed_attempts(peer) == 0 => Saving::Unknown,
            _ => Saving::LacksType,
        };
        if fleet.has_working_disk {
            return Saving::Works;
        }
        view.peers().filter(|peer| fleet.working_disks.contains(*peer)).map(of_peer).min().unwrap_or(Saving::NoDisk)
    }

    /// Returns the peers whose summaries may show that they save the scope, while no member is known to.
    pub(in crate::kv::gossip::transfer) fn possible_savers(&self, view: View<'_>) -> Vec<NodeName> {
        if matches!(self.saving(view), Saving::Works | Saving::NoDisk) {
            return Vec::new();
        }
        let mut peers = self.outdated(view, SUMMARY_LIFETIME);
        let fleet = &view.store.contents.lock().fleet.current;
        peers.retain(|peer| fleet.working_disks.contains(peer));
        peers
    }
}
