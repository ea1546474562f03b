//! Finds each shard's holder in the claims, and decides which run survives if a shard runs twice without leases.
//!
//! The run with more moves survives. A node that has lost contact with the majority also raises the moves of the shards
//! that it takes over, so it publishes that it was *isolated*. A node that was not isolated outbids such a claim: it
//! raises the moves of its own run, waits until the other run has ended, and restarts the shard in order. The shard
//! then keeps its handed-over state, and reloads any writes of the other run from its database.
//!
//! A run yields only to more moves. Two runs therefore never yield to each other.

use std::time::Duration;

use super::handoff::Phase;
use super::{Output, ShardMachine, StopReason};
use crate::claims::Held;
use crate::sharding::participants::{Agreement, Member};
use crate::sharding::rules::Rule;

/// Whether this node may run shards that the majority runs too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Contact {
    #[default]
    Unbroken,
    Isolated,
    /// The node agreed with a majority again at this time. Further peers may still be reconnecting.
    Rejoined(Duration),
}

/// Another process's claim to one shard.
#[derive(Clone, Copy)]
struct Bid<'a> {
    member: &'a Member,
    held: Held,
}

impl Bid<'_> {
    fn rank(self) -> impl Ord {
        (self.member.live, !self.member.claim.notes.isolated, self.held.epoch, self.held.moves)
    }
}

impl ShardMachine {
    pub(super) fn was_isolated(&self) -> bool {
        self.leases.is_none() && self.contact != Contact::Unbroken
    }

    /// Updates [`Contact`] after the shards of this step have started. `has_started` is set if any did.
    pub(super) fn update_contact(&mut self, now: Duration, has_started: bool) {
        let has_support = self.participants.hears_quorum() && self.participants.has_met_peers;
        if self.minority || (has_started && !has_support) {
            self.contact = Contact::Isolated;
        }

        let has_conflict = || self.slots.iter().any(|slot| slot.run.is_some() && slot.holder.is_some());
        if !self.was_isolated() || !has_support || self.agreement != Agreement::Full || has_conflict() {
            return;
        }
        self.contact = match self.contact {
            Contact::Isolated => Contact::Rejoined(now),
            Contact::Rejoined(since) if now >= since + self.config.agreement_timeout() => Contact::Unbroken,
            contact => contact,
        };
    }

    /// Updates each shard's holder from the claims. Returns the shards that a peer took over from this node.
    pub(super) fn read_claims(&mut self) -> Vec<u32> {
        let mut bids: Vec<Option<Bid<'_>>> = vec![None; self.slots.len()];
        for member in self.participants.members.values() {
            if member.claim.incarnation == self.config.incarnation || member.claim.shards != self.config.shards {
                continue;
            }
            for &held in &member.claim.held {
                let Some(best) = bids.get_mut(held.shard as usize) else { continue };
                let bid = Bid { member, held };
                // Members are in the order of their ids, so the greater id wins a tie.
                if best.is_none_or(|best| bid.rank() >= best.rank()) {
                    *best = Some(bid);
                }
            }
        }

        let may_outbid = !self.was_isolated() && self.rules.has(Rule::Outbid);
        let mut superseded = Vec::new();
        for (slot, bid) in self.slots.iter_mut().zip(bids) {
            let holder = bid.filter(|bid| bid.member.live).map(|bid| &bid.member.peer);
            if slot.holder.as_ref() != holder {
                slot.holder = holder.cloned();
            }
            let Some(Bid { member, held }) = bid else { continue };
            let is_inferior = may_outbid && member.claim.notes.isolated;

            let is_held = slot.is_held();
            if let Some(run) = slot.run.as_mut().filter(|_| is_held) {
                let is_later = (held.moves, &member.peer.id) > (run.held.moves, &self.config.own.id);
                if !(member.live && is_later && self.leases.is_none()) {
                    continue;
                }
                if is_inferior {
                    slot.moves = slot.moves.max(held.moves.saturating_add(1));
                    run.held.moves = slot.moves;
                    run.must_reload = true;
                    self.urgent_for.insert(member.peer.id.clone());
                    continue;
                }
                superseded.push(held.shard);
            }

            // The next run gets its state from the last owner, which must not be a run that the majority ignores.
            let is_last = match (member.live, is_inferior) {
                (true, true) => held.moves >= slot.moves,
                (true, false) => true,
                (false, true) => false,
                (false, false) => held.moves > slot.moves,
            };
            if is_last || slot.last.is_none() {
                if slot.last.as_ref().is_none_or(|(_, known)| *known != member.claim.incarnation) {
                    slot.last = Some((member.peer.clone(), member.claim.incarnation));
                }
                slot.moves = slot.moves.max(held.moves);
                slot.epoch = held.epoch;
                slot.load = member.claim.load(held.shard).or(slot.load);
                slot.unclean = false;
            }
        }
        superseded
    }

    /// Returns `true` if a shard's last owner seems dead, but may still have its lease and hand the state to a peer. An
    /// isolated node that reaches the lease store must not take the shard in the middle of that move.
    pub(super) fn is_state_out_of_reach(&self, shard: u32) -> bool {
        let last = self.slots[shard as usize].last.as_ref().filter(|(peer, _)| peer.id != self.config.own.id);
        last.and_then(|(peer, _)| self.participants.members.get(&peer.id)).is_some_and(
            |Member { live, claim, .. }| {
                let has_session = claim.session.is_some_and(|session| !self.participants.revoked.contains(&session.id));
                !live && has_session && claim.message_port().is_some()
            },
        )
    }

    /// Restarts the runs that have outbid another, once that run has ended. A shard that moves reloads anyway.
    pub(super) fn reload_contested(&mut self, now: Duration) {
        if self.agreement == Agreement::Pending {
            return;
        }
        for shard in 0..self.config.shards {
            let slot = &self.slots[shard as usize];
            let must_reload = slot.run.as_ref().is_some_and(|run| run.must_reload && run.phase == Phase::Running);
            if must_reload && slot.holder.is_none() && slot.target.as_ref() == Some(&self.config.own) {
                self.stop_in_place(now, shard);
            }
        }
    }

    /// Stops a running shard in order, so that it can start again on this node with its state.
    pub(super) fn stop_in_place(&mut self, now: Duration, shard: u32) {
        self.outputs.push_back(Output::Stop(shard, StopReason::Handoff(self.config.own.clone())));
        self.set_phase(shard, Phase::Stopping(now));
    }
}
