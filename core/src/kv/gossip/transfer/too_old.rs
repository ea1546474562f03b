//! Tracks the Annulus members that do not announce pages. This node can neither fetch their keys nor give them its own.
//!
//! Such a member may have the only copy of any key. A node that is catching up therefore waits until none is alive,
//! even if another member is a source. Observers and members of other programs hold no values, and do not count.

use std::collections::BTreeSet;

use crate::kv::gossip::state::peers::Peer;
use crate::wire::NodeName;

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct TooOld {
    /// The member that catching up is waiting for.
    pub(super) awaited: Option<NodeName>,
    /// The last member that catching up has waited for, until the node has caught up from it, or from a source while
    /// the member was alive.
    pub(super) missed: Option<NodeName>,
    /// The live members that an operator has told this node to go on without.
    skipped: BTreeSet<NodeName>,
}

impl TooOld {
    /// Returns a live member without pages that was not skipped.
    pub(super) fn find<'a>(&self, peers: &'a [Peer]) -> Option<&'a NodeName> {
        without_pages(peers).filter(|name| !self.skipped.contains(*name)).min()
    }

    /// Stops waiting for the members that are alive now.
    pub(super) fn skip(&mut self, peers: &[Peer]) {
        *self = Self { skipped: without_pages(peers).cloned().collect(), ..Self::default() };
    }

    pub(super) fn peers_changed(&mut self, peers: &[Peer]) {
        self.skipped.retain(|skipped| without_pages(peers).any(|name| name == skipped));
    }
}

pub(super) fn without_pages(peers: &[Peer]) -> impl Iterator<Item = &NodeName> {
    peers.iter().filter(|peer| !peer.pages).map(|peer| &peer.name)
}

/// Returns the cause and the remedy, as the end of a sentence.
pub(super) fn describe(peer: &NodeName) -> String {
    format!(
        "{peer} runs a release of Annulus that is too old to transfer its keys. Upgrade all nodes to 0.1.6 first, or \
         stop all nodes before you start this release. If {peer} already runs 0.1.6, shorten its metadata or its \
         http.advertise, which leave no room to announce transfers"
    )
}
