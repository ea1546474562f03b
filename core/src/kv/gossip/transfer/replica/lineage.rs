//! Compares the lineage of a scope with those of the peers, and delivers it to a peer that has all its keys.

use std::time::{Duration, Instant};

use bytes::Bytes;

use super::{Replica, View};
use crate::clock::Now;
use crate::kv::gossip::GossipStore;
use crate::kv::gossip::durability::lineage::Lineage;
use crate::kv::gossip::durability::peer_copy::PeerCopy;
use crate::kv::gossip::durability::report::Report;
use crate::kv::gossip::transfer::Requests;
use crate::kv::gossip::transfer::message::{Delivered, Envelope, Request};
use crate::kv::gossip::transfer::pass::{Direction, Pass};
use crate::wire::NodeName;

/// Interval at which a node requests the next peer's summary, if there are disks or a record of doubt.
const POLL_INTERVAL: Duration = Duration::from_secs(15);

/// The timer of those requests.
#[derive(Debug, Default)]
pub(crate) struct Polling {
    pub(crate) due: Option<Instant>,
    turn: usize,
}

/// The statement for a peer that it has everything that this node had.
#[derive(Debug)]
pub(crate) struct Delivery {
    peer: NodeName,
    lineage: Lineage,
    rejected: u64,
    /// The id of the request that awaits its response.
    pub(crate) request: Option<u64>,
}

impl Replica {
    /// Returns the next peer to poll, if that is due.
    pub(crate) fn poll_peer(&mut self, view: View<'_>) -> Option<NodeName> {
        let polling = &mut self.polling;
        let was_due = polling.due.take_if(|due| *due <= view.now.mono).is_some();
        let has_disks =
            !self.local.lineage.marks.is_empty() || view.store.peers.iter().any(|peer| peer.durable.is_some());
        if has_disks || !view.store.contents.lock().doubts.record.is_blank() {
            polling.due.get_or_insert(view.now.mono + POLL_INTERVAL);
        }
        if !was_due {
            return None;
        }
        polling.turn = (polling.turn + 1).checked_rem(view.peers().count())?;
        view.peers().nth(polling.turn).cloned()
    }

    /// Handles the lineage in a peer's summary.
    pub(super) fn compare_lineages(&mut self, now: Now, store: &GossipStore, peer: &NodeName, copy: &PeerCopy) {
        let ours = self.local.current_lineage(now, store);
        self.local.meet_peer(store, peer, copy);
        if copy.is_equal && copy.is_served() {
            self.deliver(peer, ours, &copy.report);
        }
    }

    /// Handles the lineages of a pass that has ended.
    pub(super) fn merge_lineages(&mut self, store: &GossipStore, pass: &Pass) {
        let Some(start) = pass.intact_lineages(store) else { return };
        if pass.covers_summary() {
            self.local.lineage.absorb(&start.theirs.lineage);
        }
        if pass.direction == Direction::Both {
            self.deliver(&pass.peer, start.ours.clone(), &start.theirs);
        }
    }

    /// Records that `peer`, whose report was `theirs`, has everything in the copy that `ours` describes.
    fn deliver(&mut self, peer: &NodeName, ours: Lineage, theirs: &Report) {
        if !ours.marks.iter().all(|(id, mark)| theirs.lineage.covers(*id, *mark)) {
            self.delivery =
                Some(Delivery { peer: peer.clone(), lineage: ours, rejected: theirs.rejected, request: None });
        }
    }

    pub(in crate::kv::gossip::transfer) fn send_delivery(&mut self, requests: &mut Requests) {
        let Some(delivery) = self.delivery.as_mut().filter(|delivery| delivery.request.is_none()) else { return };
        let delivered = Some(Delivered {
            scope: self.local.scope.clone(),
            lineage: delivery.lineage.clone(),
            rejected: delivery.rejected,
            is_checked: false,
        });
        let header = Request { to: delivery.peer.to_string(), delivered, ..Request::default() };
        delivery.request = Some(requests.push(&delivery.peer, Envelope { header, pairs: Bytes::new() }));
    }
}
