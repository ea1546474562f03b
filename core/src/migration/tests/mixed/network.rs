//! Access to the ring in the central store and in gossip: outages, late responses, resets and packet loss.

use std::sync::Arc;

use rand::RngExt as _;

use super::{Fleet, Kind, RING, Side, secs};
use crate::kv::{Mergeable as _, StoreError, StoreName};
use crate::migration::tests::stores::{Snapshot, unavailable};
use crate::ring::{Desc, merge_dskit};

/// Returns the IDs of the instances whose entries differ between two rings.
fn differing_ids<'a>(one: &'a Desc, other: &'a Desc) -> impl Iterator<Item = Arc<str>> + 'a {
    let ids = one.instances.keys().chain(other.instances.keys());
    ids.filter(|id| one.instances.get(*id) != other.instances.get(*id)).cloned()
}

impl Fleet {
    pub(super) fn reachable(&self, n: usize, side: Side) -> Result<(), StoreError> {
        let (up, store) = match side {
            Side::A => (self.central.up, self.central_kind),
            Side::B => (!self.nodes[n].replica.down, StoreName::MEMBERLIST),
        };
        if up { Ok(()) } else { Err(unavailable(store)) }
    }

    pub(super) fn answers_late(&mut self, side: Side) -> bool {
        side == Side::A && self.central_slow && self.rng.random_bool(0.05)
    }

    /// Returns the ring that Annulus node `n` would write to the central store to apply `delta`.
    pub(super) fn central_with(&self, n: usize, delta: &Desc) -> Desc {
        let mut ring = self.central.keys.get(RING).cloned().unwrap_or_default();
        let now = self.now(n);
        ring.join(delta, now);
        let keeps = self.nodes[n].spec.kind == Kind::Wired && self.keep_tombstones;
        ring.remove_tombstones(keeps.then(|| now.unix_secs() - 300));
        ring
    }

    pub(super) fn put_central(&mut self, ring: Desc) {
        self.central.put(&RING.into(), ring);
        self.notify_central();
    }

    /// Wipes the central store, or restores a snapshot of it.
    pub(super) fn reset_central(&mut self, wipe: bool) {
        let mut snapshot = Snapshot::default();
        let oldest = self.central.past(RING).first().filter(|_| !wipe);
        snapshot.keys.extend(oldest.map(|ring| (RING.into(), ring.clone())));
        let [stored, after] = [self.central.keys.get(RING), oldest].map(|ring| ring.cloned().unwrap_or_default());
        // A watch that missed a removal cannot distinguish it from the reset, on a plain reader either.
        let watched = self.running().filter_map(|(_, process)| process.wired.as_ref()?.last_from_central());
        let changes = watched.chain([&stored]).flat_map(|before| differing_ids(before, &after));
        self.set_back.extend(changes.collect::<Vec<_>>());
        self.central.restore(snapshot, false);
        self.notify_central();
    }

    /// Returns whether a wipe or restore changed the entry of instance `id`, and the instance is not running and so
    /// cannot rewrite it.
    pub(super) fn is_kept_over_reset(&self, id: &str) -> bool {
        self.set_back.contains(id) && self.running().all(|(n, _)| *self.nodes[n].id != *id)
    }

    pub(super) fn notify_central(&mut self) {
        for n in 0..self.nodes.len() {
            self.notify(n, Side::A);
        }
    }

    /// Returns the gossip members that node `n` can reach, excluding itself.
    pub(super) fn peers(&self, n: usize) -> Vec<usize> {
        let here = &self.nodes[n];
        let reaches = |peer: &usize| {
            let there = &self.nodes[*peer];
            *peer != n && here.spec.kind.gossips() && there.spec.kind.gossips() && here.replica.hears(&there.replica)
        };
        self.running().map(|(peer, _)| peer).filter(reaches).collect()
    }

    /// Merges `delta` into node `n`'s gossip store and passes the change on.
    pub(super) fn merge_gossip(&mut self, n: usize, delta: &Desc) {
        let now = self.now(n);
        let go = self.nodes[n].spec.kind.is_go();
        let replica = self.nodes[n].replica.keys.entry(RING.into()).or_default();
        let change = if go { merge_dskit(replica, delta, false, now.unix_secs()) } else { replica.join(delta, now) };
        if let Some(change) = change {
            self.notify(n, Side::B);
            self.broadcast(n, &change);
        }
    }

    /// Sends a change to the peers of node `n`, with 20 % packet loss.
    pub(super) fn broadcast(&mut self, n: usize, change: &Desc) {
        for peer in self.peers(n) {
            if self.rng.random_bool(0.8) {
                let delay = self.delay(5..400);
                let change = change.clone();
                self.in_process(peer, delay, move |fleet| fleet.merge_gossip(peer, &change));
            }
        }
    }

    /// Exchanges the whole state with a peer, now and periodically.
    pub(super) fn push_pull(&mut self, n: usize) {
        self.exchange_with_peer(n);
        self.process(n).joined = true;
        self.notify(n, Side::B);
        self.in_process(n, secs(5), move |fleet| fleet.push_pull(n));
    }

    pub(super) fn exchange_with_peer(&mut self, n: usize) {
        let mut peers = self.peers(n);
        peers.retain(|peer| self.process(*peer).joined);
        if peers.is_empty() {
            return;
        }
        let peer = peers[self.rng.random_range(0..peers.len())];
        for (from, to) in [(n, peer), (peer, n)] {
            if let Some(ring) = self.stored(from, Side::B).cloned() {
                self.merge_gossip(to, &ring);
            }
        }
    }
}
