//! Requests to confirm that a key is on this node's disk. Their senders repeat them until they get a response.

use bytes::Bytes;

use crate::clock::Now;
use crate::kv::codec::Scope;
use crate::kv::gossip::transfer::Transfers;
use crate::kv::gossip::{GossipStore, Output};
use crate::kv::pair::read_state;
use crate::wire::NodeName;
use crate::wire::compact::{Compact, CompactMessage, Outbound};

/// Maximum number of requests that wait for the next write.
const MAX_WAITERS: usize = 16_384;

/// A request that waits for a write.
#[derive(Debug)]
pub(super) struct Waiter {
    /// The key, or `None` for all keys that can be written.
    pub(super) key: Option<String>,
    /// The sender, or `None` for this node.
    peer: Option<NodeName>,
    id: u64,
}

impl Waiter {
    pub(super) fn confirm(self, now: Now, store: &GossipStore, local: &NodeName) {
        let id = self.id;
        let unix_millis = now.unix_millis();
        let output = match self.peer {
            None => Output::Kept { id, by: local.clone(), unix_millis },
            Some(to) => {
                let bytes = Compact { from: local.clone(), body: CompactMessage::Stored { id, unix_millis } }.encode();
                Output::Send(Outbound::ToMember { to, bytes })
            }
        };
        store.contents.lock().outputs.push_back(output);
    }
}

impl Transfers {
    /// Requests an [`Output::Kept`] with this id once `key`, or else every key, is on the disk. A leaving node does
    /// not wait for the scopes that it has not loaded.
    pub fn save(&mut self, now: Now, store: &GossipStore, key: Option<String>, id: u64) {
        self.add_waiter(now, store, Waiter { key, peer: None, id });
    }

    /// Handles a peer's [`CompactMessage::Save`].
    pub(in crate::kv::gossip::transfer) fn save_for_peer(
        &mut self,
        now: Now,
        store: &mut GossipStore,
        peer: NodeName,
        id: u64,
        pairs: Bytes,
    ) {
        let Some(pair) = read_state(pairs, 1).extended().next() else { return };
        let key = pair.as_ref().ok().map(|pair| pair.key.clone());
        if store.merge_acked_pair(now, pair) {
            self.add_waiter(now, store, Waiter { key, peer: Some(peer), id });
        }
    }

    fn add_waiter(&mut self, now: Now, store: &GossipStore, waiter: Waiter) {
        let Some(disk) = self.disk.as_mut().filter(|disk| disk.waiters.len() < MAX_WAITERS) else { return };
        match &waiter.key {
            Some(key) => {
                let replica = Scope::of_key(&store.codecs, key).and_then(|scope| self.replicas.get_mut(&scope));
                let Some(replica) = replica.filter(|replica| !replica.saved.is_pending()) else { return };
                // The disk now answers for this change, even if the node is leaving or has not flipped yet.
                replica.saved.record.was_primary = true;
                store.journal(|journal| journal.advance(now));
            }
            None if !self.leaving && self.replicas.values().any(|replica| replica.saved.is_pending()) => return,
            None => {}
        }
        disk.waiters.push(waiter);
    }
}
