//! A round: the node exchanges its changes and rosters with every live member.

use std::collections::BTreeMap;
use std::time::Duration;

use super::message::{Envelope, Response};
use super::visit::{Attendance, Effort, Visit};
use super::{Question, Transfers};
use crate::clock::Now;
use crate::kv::codec::Scope;
use crate::kv::gossip::GossipStore;
use crate::kv::gossip::durability::roster::Version;
use crate::kv::gossip::state::peers::Peer;
use crate::wire::NodeName;

/// Maximum concurrent visits. Each holds one page in memory.
const MAX_VISITS: usize = 8;

/// How long a leaving node waits for a peer's summaries.
const LEAVING_PATIENCE: Duration = Duration::from_secs(3);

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
    visits: BTreeMap<NodeName, Visit>,
}

impl Round {
    pub(super) fn is_done(&self, store: &GossipStore) -> bool {
        store.peers.iter().all(|peer| self.visits.get(&peer.name).is_some_and(Visit::is_done))
    }

    /// Returns `true` if a delete has discarded later writes during the round. This node lacks them until their writers
    /// have learned of the delete and repeated them.
    pub(super) fn has_crossed(&self, store: &GossipStore) -> bool {
        store.contents.lock().crossings != self.crossings
    }

    /// Returns the peer that the request with this id was sent to, if it belongs to the round.
    pub(super) fn recipient_of(&self, id: u64) -> Option<NodeName> {
        self.visits.values().find(|visit| visit.awaits(id)).map(|visit| visit.peer.name.clone())
    }

    /// Returns the peers that have taken part for a scope. Those that have gone since then count, but do not stay.
    pub(super) fn attendance(&self, store: &GossipStore, scope: &Scope) -> Vec<Attendance> {
        let of_visit = |visit: &Visit| {
            let mut attendance = visit.attendance.get(scope)?.clone();
            attendance.participant.stays &= store.peer(&visit.peer.name).is_some();
            Some(attendance)
        };
        self.visits.values().filter_map(of_visit).collect()
    }

    /// Iterates over the peers that have responded, whether or not they serve a scope.
    pub(super) fn reached(&self) -> impl Iterator<Item = &Peer> {
        self.visits.values().filter(|visit| visit.error.is_none()).map(|visit| &visit.peer)
    }

    /// Returns a live peer whose keys this node may lack. One without pages comes first.
    pub(super) fn unreached(&self, store: &GossipStore) -> Option<Unreached> {
        let unreached = store.peers.iter().filter_map(|peer| {
            let cause = self.visits.get(&peer.name)?.error.clone()?;
            Some(Unreached { peer: peer.name.clone(), cause, is_too_old: !peer.pages })
        });
        unreached.min_by_key(|unreached| !unreached.is_too_old)
    }
}

#[derive(Debug)]
pub(super) struct Unreached {
    pub(super) peer: NodeName,
    pub(super) cause: String,
    /// Whether the peer has no pages, so that another attempt cannot help.
    pub(super) is_too_old: bool,
}

impl Transfers {
    pub(super) fn begin_round(&mut self, store: &GossipStore, effort: Effort) {
        let mut scopes = BTreeMap::new();
        for replica in self.replicas.values().filter(|replica| replica.is_served()) {
            scopes.insert(replica.scope.clone(), replica.exchange.lineage.roster_version());
        }
        let mark = self.disk.as_ref().map(|_| store.contents.mark());
        let crossings = store.contents.lock().crossings;
        self.review.round = Some(Round { effort, scopes, mark, crossings, visits: BTreeMap::new() });
    }

    /// Sends the round's next requests. Members that have joined since its start are visited too.
    pub(super) fn continue_round(&mut self, now: Now, store: &mut GossipStore) {
        let Some(round) = &mut self.review.round else { return };
        round.visits.retain(|name, visit| visit.is_done() || store.peer(name).is_some());
        if self.leaving {
            round.visits.values_mut().for_each(|visit| visit.give_up_after(now.mono, LEAVING_PATIENCE));
        }

        let mut running = round.visits.values().filter(|visit| !visit.is_done()).count();
        for peer in store.peers.iter() {
            if running < MAX_VISITS && !round.visits.contains_key(&peer.name) {
                let visit = Visit::new(peer, round.scopes.keys().cloned().collect(), round.effort);
                running += usize::from(!visit.is_done());
                round.visits.insert(peer.name.clone(), visit);
            }
        }
        for (name, visit) in round.visits.iter_mut().filter(|(_, visit)| !visit.is_done()) {
            visit.proceed(now.mono, store, |message| self.requests.push(name, message));
        }
    }

    /// Handles the outcome of the round's request to `peer`.
    pub(super) fn visit_completed(
        &mut self,
        now: Now,
        store: &mut GossipStore,
        peer: NodeName,
        result: Result<Envelope<Response>, String>,
    ) {
        let Some(mut visit) = self.review.round.as_mut().and_then(|round| round.visits.remove(&peer)) else { return };
        match result {
            Ok(response) => {
                let result = self.advance_visit(now, store, &mut visit, response.header);
                visit.response_handled(result);
            }
            Err(error) => visit.request_failed(now.mono, &error),
        }
        if let Some(round) = &mut self.review.round {
            round.visits.insert(peer, visit);
        }
    }

    fn advance_visit(
        &mut self,
        now: Now,
        store: &mut GossipStore,
        visit: &mut Visit,
        response: Response,
    ) -> Result<(), String> {
        let Some(scopes) = visit.unsummarized() else {
            return visit.advance(now.mono, store, &mut self.replicas, response);
        };
        let question = Question { peer: visit.peer.name.clone(), scopes: scopes.to_vec() };
        self.summaries_received(now, store, &question, response)?;
        visit.compare(now, store, &mut self.replicas, self.disk.as_ref());
        Ok(())
    }
}
