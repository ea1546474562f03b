//! One gossip member's view of the cluster, from its gossip port or its page.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use annulus_core::kv::pair::KeyValuePair;
use annulus_core::migration::Peer;
use annulus_core::swim::Member;
use annulus_core::wire::{PushNode, VSN};

/// The number of members that are read at once, and the number that are tried in all.
pub(super) const BATCH: usize = 3;
pub(super) const MAX_MEMBERS: usize = 9;

/// One member's view of the cluster.
pub(super) struct View {
    /// The label that the member accepted.
    pub(super) label: String,
    pub(super) members: Vec<Peer>,
    /// The gossip addresses of the live members, including observers.
    pub(super) addresses: BTreeSet<SocketAddr>,
    pub(super) pairs: Vec<KeyValuePair>,
}

impl View {
    pub(super) fn new(label: String, nodes: Vec<PushNode>, pairs: Vec<KeyValuePair>) -> Self {
        let since = std::time::Instant::now();
        let member = |PushNode { name, addr, port, meta, incarnation, state, vsn }: PushNode| {
            let announced = meta.clone();
            let vsn = vsn.unwrap_or(VSN);
            Some(Arc::new(Member { name, addr, port, meta, announced, incarnation, state: state?, vsn, since }))
        };
        let members: Vec<_> = nodes.into_iter().filter_map(member).filter(|member| member.is_live()).collect();
        let addresses =
            members.iter().filter_map(|one| Some(SocketAddr::new(one.addr.to_ip()?.to_canonical(), one.port)));
        Self { label, members: Peer::live(&members), addresses: addresses.collect(), pairs }
    }
}
