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
    pub(crate) peer: Option<NodeName>,
    pub(crate) id: u64,
}

impl Waiter {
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
