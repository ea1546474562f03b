//! Spreads the record of doubt.
//!
//! A node pushes each change to a few peers, which do the same. A request for summaries also pulls the record if it
//! differs, so a new node has it before it serves values, and a lost push is repaired.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::Transfers;
use super::message::{Envelope, Request};
use crate::clock::Now;
use crate::kv::gossip::GossipStore;
use crate::kv::gossip::state::doubts::{Cause, Doubt, DoubtRecord};
use crate::wire::NodeName;

/// Minimum interval between pushes. After a loss, all nodes raise doubts at once.
const PUSH_INTERVAL: Duration = Duration::from_millis(250);

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct DoubtPush {
    /// The peers that need the record.
    behind: BTreeSet<NodeName>,
    paused_until: Option<Instant>,
}

impl DoubtPush {
    pub(super) const fn next_deadline(&self) -> Option<Instant> {
        self.paused_until
    }

    /// Merges the record in a peer's response.
    pub(super) fn pulled(&mut self, store: &GossipStore, peer: &NodeName, record: &DoubtRecord) {
        let doubts = &mut store.contents.lock().doubts;
        doubts.merge(record);
        if !doubts.record.agrees_with(record) {
            self.behind.insert(peer.clone());
        }
    }
}

impl Request {
    /// Merges the record that the request pushes. Returns the local record if the request pulls it.
    pub(super) fn share_doubts(&self, store: &GossipStore) -> Option<DoubtRecord> {
        let doubts = &mut store.contents.lock().doubts;
        if let Some(record) = &self.doubts {
            doubts.merge(record);
        }
        (self.doubts_digest? != doubts.record.digest()).then(|| doubts.record.clone())
    }
}

impl Transfers {
    /// Reports that a backup was imported. It has no removals, so a disk from before this cluster is then outdated.
    pub fn imported(&mut self, now: Now, store: &GossipStore) {
        for replica in self.replicas.values_mut().filter(|replica| replica.local.is_served()) {
            replica.local.rebuilt(now, store);
        }
    }

    /// Ends all known doubts. Returns a description of each.
    pub(super) fn accept_doubts(&mut self, now: Now, store: &GossipStore) -> Vec<String> {
        let ended = store.contents.lock().doubts.accept_loss(now);
        if ended.iter().any(|doubt| doubt.cause() == Cause::Lost) {
            self.imported(now, store);
        }
        ended.iter().map(Doubt::describe).collect()
    }

    pub(super) fn update_doubts(&mut self, now: Now, store: &GossipStore) {
        if let Some(disk) = &mut self.disk {
            disk.raise_suspected(store);
        }
        let state = &mut *store.contents.lock();
        for replica in self.replicas.values_mut() {
            let is_complete = replica.is_complete();
            replica.local.update_doubts(now, state, self.disk.as_ref(), &self.live, &replica.copies, is_complete);
        }
    }

    pub(super) fn push_doubts(&mut self, now: Instant, store: &GossipStore) {
        let state = &mut *store.contents.lock();
        let push = &mut self.doubts;
        if std::mem::take(&mut state.doubts.has_news) {
            // Each node's list starts after itself and ends in another zone, so these reach all nodes in few hops.
            let is_chosen = |place: usize| place.is_power_of_two() || place == store.peers.len();
            let chosen = (1..).zip(store.peers.iter()).filter(|(place, _)| is_chosen(*place));
            push.behind.extend(chosen.map(|(_, peer)| peer.name.clone()));
        }
        if state.fleet.current.is_observer {
            push.behind.clear();
        }

        push.paused_until.take_if(|until| *until <= now || self.leaving);
        if push.paused_until.is_some() {
            return;
        }
        for peer in std::mem::take(&mut push.behind) {
            let doubts = Some(state.doubts.record.clone());
            let header = Request { to: peer.to_string(), doubts, ..Request::default() };
            self.requests.push(&peer, Envelope { header, pairs: Bytes::new() });
            push.paused_until = Some(now + PUSH_INTERVAL);
        }
    }
}
