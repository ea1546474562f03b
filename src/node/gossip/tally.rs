//! Requests confirmations of a write until its concern is met.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use annulus_core::cold::ColdSort as _;
use annulus_core::kv::confirmation::Concern;
use annulus_core::kv::gossip::durability::Holder;
use annulus_core::kv::gossip::{Claim, Discarded};
use annulus_core::wire::NodeName;

use crate::actors::gossip::candidates::{Candidate, Candidates};
use crate::actors::gossip::confirmations::RETRY_INTERVAL;
use crate::actors::gossip::shared::GossipShared;
use crate::node::Node;
use crate::task;

/// The confirmations received so far for one write.
#[derive(Clone)]
pub(super) struct Tally {
    pub(super) concern: Concern,
    candidates: Arc<Candidates>,
    /// The roster of the key's disks, if the concern counts it. It outlasts a restart, unlike the candidates.
    holders: Vec<Holder>,
    /// The positions of the candidates that can confirm, in the order in which to ask them.
    able: Vec<usize>,
    /// The members that have confirmed, each with how far its clock is ahead, in milliseconds.
    pub(super) by: BTreeMap<String, i64>,
}

impl Tally {
    /// Returns a tally for `key` without confirmations.
    pub(super) fn new(
        gossip: &GossipShared,
        key: &str,
        concern: Concern,
        candidates: Arc<Candidates>,
        mut able: Vec<usize>,
    ) -> Self {
        let holders = if matches!(concern, Concern::Nodes(_)) { Vec::new() } else { gossip.catch_up.holders(key) };
        if concern == Concern::Majority {
            able.cold_sort_by_key(|at| !holders.iter().any(|holder| candidates.all[*at].is(holder)));
        }
        Self { concern, candidates, holders, able, by: BTreeMap::new() }
    }

    /// Returns the members that can confirm, in the order in which to ask them.
    pub(super) fn able(&self) -> impl Iterator<Item = &NodeName> {
        self.able.iter().map(|at| &self.candidates.all[*at].name)
    }

    pub(super) fn is_enough(&self) -> bool {
        self.missing() == 0
    }

    /// Returns the live members that have not confirmed.
    pub(super) fn silent(&self) -> impl Iterator<Item = String> {
        self.candidates.all.iter().map(|one| one.name.to_string()).filter(|node| !self.by.contains_key(node))
    }

    /// Returns the failed members that the concern still counts.
    pub(super) fn failed(&self) -> impl Iterator<Item = String> {
        let counts_failed = !matches!(self.concern, Concern::Nodes(_));
        let failed = self.candidates.missing.names.iter().filter(move |_| counts_failed).map(NodeName::to_string);
        failed.chain(self.unseen().map(|holder| holder.name.clone()))
    }

    /// Returns the members of the roster that are neither alive nor known to have failed, as after a restart.
    fn unseen(&self) -> impl Iterator<Item = &Holder> {
        let Candidates { all, missing, .. } = &*self.candidates;
        self.holders.iter().filter(|holder| {
            !all.iter().any(|one| one.is(holder)) && !missing.names.iter().any(|name| name.as_str() == holder.name)
        })
    }

    fn confirmed(&self) -> impl Iterator<Item = &Candidate> {
        self.by.keys().filter_map(|node| self.candidates.find(node))
    }

    /// Returns the least number of further confirmations that can meet the concern.
    fn missing(&self) -> usize {
        match self.concern {
            Concern::Nodes(nodes) => nodes.saturating_sub(self.by.len()),
            Concern::Majority => {
                let needed = if self.holders.is_empty() { 0 } else { self.holders.len() / 2 + 1 };
                let reached = self.confirmed().filter(|one| self.holders.iter().any(|holder| one.is(holder))).count();
                self.candidates.majority().saturating_sub(self.by.len()).max(needed.saturating_sub(reached))
            }
            Concern::MajorityOfZones => {
                let reached: BTreeSet<_> = self.confirmed().map(|one| one.zone).collect();
                // Each unseen member may have a zone of its own.
                let zones = self.candidates.zones + self.unseen().count();
                (zones / 2 + 1).saturating_sub(reached.len())
            }
        }
    }

    /// Returns one member per missing confirmation, and moves them to the end of the list. They are asked again later,
    /// because packets can be lost.
    fn next_round(&mut self) -> Vec<NodeName> {
        self.able.retain(|at| !self.by.contains_key(self.candidates.all[*at].name.as_str()));
        let round: Vec<_> = self.able().take(self.missing()).cloned().collect();
        self.able.rotate_left(round.len());
        round
    }
}

impl Node {
    /// Returns the members that currently count towards a concern.
    pub(super) fn candidates(&self, gossip: &GossipShared) -> Arc<Candidates> {
        let rings: Vec<_> = self.system.rings.iter().map(|ring| ring.shared.snapshot.load_full()).collect();
        let members = self.members();
        // The census changes before the member list, so a member that has just failed is in at least one of them.
        let missing = self.system.gossip.as_ref().map(|stack| stack.shared.census.lock().missing().clone());
        let missing = missing.unwrap_or_default();
        let mut candidates = gossip.candidates.lock();
        if !candidates.are_of(&members, &missing, &rings) {
            *candidates = Arc::new(Candidates::new(self.gossip_name(), &members, missing, &rings));
        }
        candidates.clone()
    }

    /// Sends requests and counts the confirmations of a change, until there are enough, the time is up or the change is
    /// discarded. `request` gets the members of one round, and the id that their responses must have.
    pub(super) async fn collect(
        &self,
        gossip: Arc<GossipShared>,
        claim: Claim,
        start: Tally,
        request: impl Fn(&GossipShared, &Claim, Vec<NodeName>, u64) + Send + 'static,
        within: Duration,
    ) -> Result<Tally, Discarded> {
        let unanswered = Ok(start.clone());
        let collect = async move {
            let began = tokio::time::Instant::now();
            let mut timer = std::pin::pin!(tokio::time::sleep(within.min(RETRY_INTERVAL)));
            // The count starts again whenever the node has had to repeat the change.
            loop {
                let attempt = gossip.read(|store| store.attempt(&claim))?;
                let (id, mut confirmations) = gossip.confirmations.register();
                let mut tally = start.clone();
                let mut is_round_due = true;
                let mut is_late = false;
                while gossip.read(|store| store.attempt(&claim))? == attempt {
                    if tally.is_enough() || is_late {
                        return Ok(tally);
                    }
                    if std::mem::take(&mut is_round_due) {
                        request(&gossip, &claim, tally.next_round(), id);
                    }
                    tokio::select! {
                        biased;
                        Some(witness) = confirmations.recv() => {
                            let ahead = witness.unix_millis.saturating_sub(gossip.now().unix_millis());
                            tally.by.insert(witness.by.as_str().to_owned(), ahead);
                        }
                        () = &mut timer => {
                            let remaining = within.saturating_sub(began.elapsed());
                            is_late = remaining.is_zero();
                            is_round_due = true;
                            timer.set(tokio::time::sleep(remaining.min(RETRY_INTERVAL)));
                        }
                    }
                }
            }
        };
        // Timers run on the node's runtime, because the caller's executor may not be tokio.
        task::spawn_on(&self.system.handle, collect).await.unwrap_or(unanswered)
    }
}
