//! Requests confirmations of a write until its concern is met.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use annulus_core::cold::{ColdSort as _, CollectMap as _};
use annulus_core::kv::confirmation::Concern;
use annulus_core::kv::gossip::{Claim, Discarded};
use annulus_core::swim::{Member, Trailer};
use annulus_core::wire::NodeName;

use crate::actors::gossip::confirmations::RETRY_INTERVAL;
use crate::actors::gossip::shared::GossipShared;
use crate::node::Node;
use crate::task;

/// The confirmations received so far for one write.
#[derive(Clone)]
pub(super) struct Tally {
    pub(super) concern: Concern,
    /// The zone of every live member.
    zones: BTreeMap<String, String>,
    /// The members that can confirm, in the order in which to ask them.
    pub(super) able: Vec<NodeName>,
    /// The members that have confirmed, each with how far its clock is ahead, in milliseconds.
    pub(super) by: BTreeMap<String, i64>,
}

impl Tally {
    pub(super) fn is_enough(&self) -> bool {
        self.missing() == 0
    }

    /// Returns the live members that have not confirmed.
    pub(super) fn silent(&self) -> impl Iterator<Item = String> {
        self.zones.keys().filter(|node| !self.by.contains_key(*node)).cloned()
    }

    /// Returns the least number of further confirmations that can meet the concern.
    fn missing(&self) -> usize {
        match self.concern {
            Concern::Nodes(nodes) => nodes.saturating_sub(self.by.len()),
            Concern::Majority => (self.zones.len() / 2 + 1).saturating_sub(self.by.len()),
            Concern::MajorityOfZones => {
                let all: BTreeSet<_> = self.zones.values().collect();
                let reached: BTreeSet<_> = self.by.keys().filter_map(|node| self.zones.get(node)).collect();
                (all.len() / 2 + 1).saturating_sub(reached.len())
            }
        }
    }

    /// Returns one member per missing confirmation, and moves them to the end of the list. They are asked again later,
    /// because packets can be lost.
    fn next_round(&mut self) -> Vec<NodeName> {
        self.able.retain(|node| !self.by.contains_key(node.as_str()));
        let round: Vec<_> = self.able.iter().take(self.missing()).cloned().collect();
        self.able.rotate_left(round.len());
        round
    }
}

impl Node {
    /// Returns a tally without confirmations. `select` keeps the live members that can confirm, and orders them. They
    /// are then interleaved by zone.
    pub(super) fn tally(&self, claim: &Claim, concern: Concern, select: impl FnOnce(&mut Vec<&Member>)) -> Tally {
        let rings = self.rings();
        let zone_of = |name: &str| {
            let instance = rings.iter().find_map(|ring| ring.snapshot().instance(name).map(|one| one.zone.to_string()));
            instance.unwrap_or_default()
        };
        let members = self.members();
        let live = members.list.iter().filter(|member| member.is_live() && !member.is_observer());
        let zones: BTreeMap<String, String> =
            live.clone().map(|member| (member.name.to_string(), zone_of(member.name.as_str()))).collect_map();

        let mut able: Vec<&Member> = live.map(|member| &**member).collect();
        // A member of an earlier release that has just joined would confirm tombstones that it has skipped.
        if claim.has_keyless() {
            able.retain(|member| Trailer::of(&member.announced).is_some_and(|trailer| trailer.keyless_tombstones));
        }
        select(&mut able);
        let mut able: Vec<_> = able.into_iter().map(|member| member.name.clone()).collect();

        let mut turns = BTreeMap::<Option<&String>, usize>::new();
        let mut next_turn =
            |node: &NodeName| *turns.entry(zones.get(node.as_str())).and_modify(|n| *n += 1).or_default();
        let turn_of: BTreeMap<NodeName, usize> = able.iter().map(|node| (node.clone(), next_turn(node))).collect_map();
        able.cold_sort_by_key(|node| turn_of.get(node));
        Tally { concern, zones, able, by: BTreeMap::new() }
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
            let mut timeout = std::pin::pin!(tokio::time::sleep(within));
            // The first round does not wait for the timer, whose resolution is a millisecond.
            let mut rounds = tokio::time::interval_at(tokio::time::Instant::now() + RETRY_INTERVAL, RETRY_INTERVAL);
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
                            tally.by.insert(witness.by.to_string(), ahead);
                        }
                        () = &mut timeout => is_late = true,
                        _ = rounds.tick() => is_round_due = true,
                    }
                }
            }
        };
        // Timers run on the node's runtime, because the caller's executor may not be tokio.
        task::spawn_on(&self.system.handle, collect).await.unwrap_or(unanswered)
    }
}
