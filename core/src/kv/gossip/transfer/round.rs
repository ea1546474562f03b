//! A round: this node compares its scopes with every live member, and runs a pass for each that differs.

mod peer;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

pub(super) use self::peer::PeerRound;
use super::Requests;
use crate::kv::codec::Scope;
use crate::kv::gossip::GossipStore;
use crate::kv::gossip::durability::local_copy::LocalCopy;
use crate::kv::gossip::durability::local_copy::succession::{Attendance, Effort};
use crate::kv::gossip::durability::roster::Version;
use crate::kv::gossip::state::peers::Peer;
use crate::wire::NodeName;

/// Maximum number of peers with which a round runs at once. Each needs one page in memory.
const MAX_CONCURRENT_PEERS: usize = 8;

/// How long a leaving node waits for a peer's summaries.
const LEAVING_TIMEOUT: Duration = Duration::from_secs(3);

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Round {
    pub(super) effort: Effort,
    /// The scopes that were served at the start, with the versions of their rosters at that time.
    pub(super) scopes: BTreeMap<Scope, Option<Version>>,
    /// The store's mark at the start, if the node has a disk.
    pub(super) mark: Option<u64>,
    /// The store's count of crossings at the start.
    crossings: u64,
    parts: BTreeMap<NodeName, PeerRound>,
}

impl Round {
    /// Begins a round for those of `copies` that are served.
    pub(super) fn begin<'a>(
        store: &GossipStore,
        copies: impl Iterator<Item = &'a LocalCopy>,
        has_disk: bool,
        effort: Effort,
    ) -> Self {
        let mut scopes = BTreeMap::new();
        for copy in copies.filter(|copy| copy.is_served()) {
            scopes.insert(copy.scope.clone(), copy.lineage.roster_version());
        }
        let mark = has_disk.then(|| store.contents.mark());
        let crossings = store.contents.lock().crossings;
        Self { effort, scopes, mark, crossings, parts: BTreeMap::new() }
    }

    /// Sends the next requests. Members that have joined since the start take part too.
    pub(super) fn proceed(&mut self, now: Instant, store: &mut GossipStore, is_leaving: bool, requests: &mut Requests) {
        self.parts.retain(|name, part| part.is_done() || store.peer(name).is_some());
        if is_leaving {
            self.parts.values_mut().for_each(|part| part.give_up_after(now, LEAVING_TIMEOUT));
        }

        let mut running = self.parts.values().filter(|part| !part.is_done()).count();
        for peer in store.peers.iter() {
            if running < MAX_CONCURRENT_PEERS && !self.parts.contains_key(&peer.name) {
                let part = PeerRound::new(peer, self.scopes.keys().cloned().collect(), self.effort);
                running += usize::from(!part.is_done());
                self.parts.insert(peer.name.clone(), part);
            }
        }
        for (name, part) in self.parts.iter_mut().filter(|(_, part)| !part.is_done()) {
            part.proceed(now, store, |message| requests.push(name, message));
        }
    }

    pub(super) fn is_done(&self, store: &GossipStore) -> bool {
        store.peers.iter().all(|peer| self.parts.get(&peer.name).is_some_and(PeerRound::is_done))
    }

    /// Returns `true` if a delete has discarded later writes during the round. This node lacks them until their writers
    /// have learned of the delete and repeated them.
    pub(super) fn has_crossed(&self, store: &GossipStore) -> bool {
        store.contents.lock().crossings != self.crossings
    }

    /// Returns the part of the round that awaits the response to the request with this id.
    pub(super) fn awaiting(&mut self, id: u64) -> Option<&mut PeerRound> {
        self.parts.values_mut().find(|part| part.awaits(id))
    }

    /// Returns the peers that have taken part for a scope. Those that have gone since then count, but do not stay.
    pub(super) fn attendance(&self, store: &GossipStore, scope: &Scope) -> Vec<Attendance> {
        let of_part = |part: &PeerRound| {
            let mut attendance = part.attendance.get(scope)?.clone();
            attendance.participant.stays &= store.peer(&part.peer.name).is_some();
            Some(attendance)
        };
        self.parts.values().filter_map(of_part).collect()
    }

    /// Iterates over the peers that have responded, whether or not they serve a scope.
    pub(super) fn reached(&self) -> impl Iterator<Item = &Peer> {
        self.parts.values().filter(|part| part.error.is_none()).map(|part| &part.peer)
    }

    /// Returns a live peer whose keys this node may lack.
    pub(super) fn unreached(&self, store: &GossipStore) -> Option<Unreached> {
        store.peers.iter().find_map(|peer| {
            let cause = self.parts.get(&peer.name)?.error.clone()?;
            Some(Unreached { peer: peer.name.clone(), cause })
        })
    }
}

#[derive(Debug)]
pub(super) struct Unreached {
    pub(super) peer: NodeName,
    pub(super) cause: String,
}
