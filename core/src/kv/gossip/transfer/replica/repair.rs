//! Runs a pass with one member, when repair by packet has failed.

use super::{MAX_ATTEMPTS, Needs, Replica, View};
use crate::kv::gossip::transfer::pass::{Direction, Pass};
use crate::wire::NodeName;

impl Replica {
    pub(crate) fn request_repair(&mut self, peer: &NodeName) {
        if !self.is_busy() {
            self.copies.remove(peer);
            self.repair_with = Some(peer.clone());
        }
    }

    pub(super) fn repair(&mut self, view: View<'_>, peer: NodeName) -> Needs {
        if view.now.mono < self.next_repair {
            return Needs::default();
        }
        let Some(copy) = self.copies.get(&peer) else { return Needs { summaries: vec![peer], ..Needs::default() } };
        // A peer that is catching up fetches its keys itself.
        if copy.merged || !copy.is_served() {
            self.repair_with = None;
            return self.decide(view);
        }
        let pass = Pass::new(view.now.mono, view.store, peer, copy.summary, Direction::Both);
        Needs { pass: Some(pass), ..Needs::default() }
    }

    /// Gives up a repair with a peer that keeps failing. The next comparison requests another.
    pub(crate) fn request_failed(&mut self, peer: &NodeName, attempts: u32) {
        self.repairs.forget(peer);
        self.repair_with.take_if(|with| with == peer && attempts >= MAX_ATTEMPTS);
    }
}
