//! The live Annulus members, as the store sees them.

use std::collections::BTreeMap;

use crate::cold::CollectMap as _;
use crate::wire::{NodeName, node_checksum};

/// Another live member that holds Annulus's value types.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The member's name.
    pub name: NodeName,
    /// Whether the member supports the compact encoding.
    pub compact: bool,
    /// The checksum of its node id, if the member has a disk.
    pub durable: Option<u32>,
}

impl Peer {
    pub(crate) fn find<'a>(peers: &'a [Self], name: &NodeName) -> Option<&'a Self> {
        peers.iter().find(|peer| peer.name == *name)
    }

    /// Returns the checksum of the member's node id. Without a disk, the member's name stands in for the id.
    pub(crate) fn node(&self) -> u32 {
        self.durable.unwrap_or_else(|| node_checksum(self.name.as_str()))
    }
}

/// Counts how often in a row the same difference was found with each peer.
///
/// Some differences cannot be repaired, for example because only one node has a key's type. Repair uses the count to
/// try those less and less often.
#[derive(Debug, Default)]
pub(crate) struct Repeats(BTreeMap<NodeName, Repeat>);

#[derive(Debug)]
struct Repeat {
    difference: u64,
    count: u32,
}

impl Repeats {
    /// Records a checksum of the difference, and returns the count including this time.
    pub(crate) fn record(&mut self, peer: &NodeName, difference: u64) -> u32 {
        let before = self.0.get(peer).filter(|last| last.difference == difference).map_or(0, |last| last.count);
        let count = before.saturating_add(1);
        self.0.insert(peer.clone(), Repeat { difference, count });
        count
    }

    pub(crate) fn forget(&mut self, peer: &NodeName) {
        self.0.remove(peer);
    }

    pub(crate) fn retain(&mut self, peers: &[Peer]) {
        retain_peers(&mut self.0, peers);
    }
}

/// Removes the entries of members that are no longer among `peers`.
pub(crate) fn retain_peers<T>(by_name: &mut BTreeMap<NodeName, T>, peers: &[Peer]) {
    *by_name = peers.iter().filter_map(|peer| by_name.remove_entry(&peer.name)).collect_map();
}
