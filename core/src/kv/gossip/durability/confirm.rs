//! Requests to confirm that a key is on this node's disk. Their senders repeat them until they get a response.

use crate::clock::Now;
use crate::kv::gossip::{GossipStore, Output};
use crate::wire::NodeName;
use crate::wire::compact::{Compact, CompactMessage, Outbound};

/// A request that waits for a write.
#[derive(Debug)]
pub(crate) struct Waiter {
    /// The key, or `None` for all keys that can be written.
    pub(crate) key: Option<String>,
    /// The sender, or `None` for this node.
    peer: Option<NodeName>,
    id: u64,
    /// The time of the key's last delete when the request arrived.
    delete_time: i64,
}

impl Waiter {
    pub(crate) fn new(store: &GossipStore, key: Option<String>, peer: Option<NodeName>, id: u64) -> Self {
        let delete_time = delete_time(store, key.as_deref());
        Self { key, peer, id, delete_time }
    }

    /// Returns `true` if a delete has arrived since the request, and may have discarded the change.
    pub(crate) fn is_overtaken(&self, store: &GossipStore) -> bool {
        delete_time(store, self.key.as_deref()) != self.delete_time
    }

    pub(crate) fn confirm(self, now: Now, store: &GossipStore, local: &NodeName) {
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

fn delete_time(store: &GossipStore, key: Option<&str>) -> i64 {
    let state = store.contents.lock();
    key.and_then(|key| state.entries.get(key)).map_or(0, |slot| slot.liveness().delete_time())
}
