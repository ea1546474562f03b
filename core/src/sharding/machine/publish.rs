//! Decides when this node publishes its claim, and what the claim contains.

use std::time::Duration;

use super::handoff::Slot;
use super::standby::doubled;
use super::{BUSY_TICK, Output, ShardMachine, Stage};
use crate::claims::{Claim, Figures, Held, Notes, Publication, View};
use crate::sharding::participants::{Agreement, REFRESH_BEATS};

/// The initial and maximum delays before an unchanged claim is published again, while the table is not settled. Without
/// these repeats, a peer that missed a broadcast would have to wait for the next full state exchange.
const FIRST_REPEAT: Duration = Duration::from_millis(500);
const LONGEST_REPEAT: Duration = Duration::from_secs(8);

/// In a large fleet, claims take longer to spread, and the first repeat waits this long for each participant.
const REPEAT_PER_PEER: Duration = Duration::from_millis(50);

/// A table is large if it has more shards than this for each participant. Each further one lengthens a batch.
const UNBATCHED_SHARDS: u32 = 256;
const BATCH_TIME_PER_SHARD: Duration = Duration::from_micros(50);

/// The state of this node's publications.
#[derive(Debug, Default)]
pub(super) struct Publisher {
    /// The claim that was last published.
    pub(super) claim: Option<Claim>,
    pub(super) in_flight: bool,
    /// The error of the last publication, if it failed.
    pub(super) error: Option<String>,
    /// The time of the last publication, or the last time at which the table was settled.
    quiet_since: Duration,
    repeats: u32,
    /// Until this time, changes of single shards are collected for the next claim.
    pub(super) collects_until: Duration,
}

impl ShardMachine {
    /// Returns this process's claim as the board shows it.
    pub(super) fn echo(&self) -> Option<&Claim> {
        let member = self.participants.members.get(&self.config.own.id)?;
        Some(&member.claim).filter(|claim| claim.incarnation == self.config.incarnation)
    }

    /// Returns how long changes of single shards are collected. A step visits all shards and a claim lists all of its
    /// node's, so one of each for every shard that starts or stops would take quadratic time and traffic.
    pub(super) fn batch_time(&self) -> Duration {
        let share = self.config.shards / (self.participants.live().count() as u32 + 1);
        (BATCH_TIME_PER_SHARD * share.saturating_sub(UNBATCHED_SHARDS)).min(BUSY_TICK)
    }

    pub(super) fn publish(&mut self, now: Duration) {
        let own = self.participants.members.get(&self.config.own.id);
        let is_absent = matches!(self.stage, Stage::Waiting | Stage::Left);
        // If this node cannot take part or leaves before publishing, it must still withdraw the claim that its previous
        // process left on the board. Otherwise its heartbeats would keep that claim alive.
        let is_delayed = self.leases.is_none() && self.participants.ring.joined && self.participants.ring.awaits_name;
        let must_withdraw = (self.conflict.is_some() || is_delayed || self.stage == Stage::Left) && own.is_some();
        if self.config.weight.is_none() || (is_absent && self.publisher.claim.is_none() && !must_withdraw) {
            return;
        }
        let mut claim = self.claim(is_absent);
        let is_echoed = self.echo().is_some_and(|echo| echo.sequence == claim.sequence);
        let is_calm = match is_absent {
            true => self.publisher.error.is_none(),
            false if self.is_pairwise() => is_echoed && self.agreement == Agreement::Full && !self.is_party_to_a_move(),
            false => is_echoed && self.agreement == Agreement::Full && !self.is_moving(),
        };
        let needs_refresh = !is_absent && is_echoed && own.is_some_and(|own| own.beats >= REFRESH_BEATS);
        let holders: Vec<_> = self.awaited().filter_map(|slot| Some(slot.holder.as_ref()?.id.clone())).collect();
        let is_changed = self.publisher.claim.as_ref().is_none_or(|published| self.is_news(published, &claim));
        let first_repeat = (REPEAT_PER_PEER * self.participants.live().count() as u32)
            .min(self.config.agreement_timeout() / 4)
            .max(FIRST_REPEAT);
        let batch_time = self.batch_time();
        let publisher = &mut self.publisher;
        if is_calm {
            publisher.quiet_since = now;
            publisher.repeats = 0;
        }
        let repeat_at = publisher.quiet_since + doubled(first_repeat, publisher.repeats, LONGEST_REPEAT);
        if publisher.in_flight || !(is_changed || needs_refresh || now >= repeat_at) {
            return;
        }
        let role = |claim: &Claim| (claim.view, claim.ready, claim.weight, claim.left, claim.session);
        if now < publisher.collects_until && publisher.claim.as_ref().is_some_and(|old| role(old) == role(&claim)) {
            return;
        }
        publisher.collects_until = now + batch_time;
        for released in publisher.claim.iter().flat_map(|published| &published.held) {
            if claim.held.binary_search_by_key(&released.shard, |held| held.shard).is_err() {
                self.urgent_for.extend(self.slots[released.shard as usize].target.iter().map(|peer| peer.id.clone()));
            }
        }
        if claim.ready && publisher.claim.as_ref().is_none_or(|old| !old.ready || old.view != claim.view) {
            self.urgent_for.extend(holders);
        }
        claim.sequence += 1;
        publisher.repeats = if is_changed { 0 } else { publisher.repeats.saturating_add(1) };
        publisher.claim = Some(claim.clone());
        publisher.in_flight = true;
        publisher.quiet_since = now;
        let mut figures = Figures::new(self.config.message_port, self.activity.rates());
        figures.loads.extend(self.own_loads());
        claim.notes.figures = Some(figures);
        let id = &self.config.own.id;
        let urgent_for = std::mem::take(&mut self.urgent_for);
        self.outputs.push_back(Output::Publish(Box::new(Publication {
            id: id.to_string(),
            claim,
            obsolete: if self.agreement == Agreement::Full { self.participants.obsolete(now, id) } else { Vec::new() },
            urgent_for: urgent_for.iter().filter(|peer| *peer != id).map(ToString::to_string).collect(),
        })));
    }

    /// Returns `true` if a peer needs to learn of the difference between two of this node's claims. Each claim travels
    /// to all nodes, so other differences wait for the next publication.
    fn is_news(&self, old: &Claim, new: &Claim) -> bool {
        if !self.is_pairwise() {
            return old != new;
        }
        let is_known =
            |id: &u64| old.revoked.contains(id) || self.participants.live().any(|one| one.claim.revoked.contains(id));
        (old.weight, old.left, old.session, old.view.is_some())
            != (new.weight, new.left, new.session, new.view.is_some())
            || (&old.held, &old.notes) != (&new.held, &new.notes)
            || (new.ready && !(old.ready && View::same_members(old.view, new.view)))
            || !new.revoked.iter().all(is_known)
    }

    fn is_party_to_a_move(&self) -> bool {
        let is_due_elsewhere = |slot: &Slot| slot.target.as_ref().is_some_and(|target| target.id != self.config.own.id);
        self.awaited().next().is_some()
            || self.slots.iter().any(|slot| self.was_last_owner(slot) && is_due_elsewhere(slot))
    }

    /// Returns the shards that should run on this node but do not.
    fn awaited(&self) -> impl Iterator<Item = &Slot> {
        let is_target = |slot: &Slot| slot.target.as_ref().is_some_and(|target| target.id == self.config.own.id);
        self.slots.iter().filter(move |slot| slot.run.is_none() && is_target(slot))
    }

    /// Returns this node's current claim, with the sequence number of the last publication.
    fn claim(&self, left: bool) -> Claim {
        let held = (0..).zip(&self.slots).filter_map(|(shard, slot)| match &self.leases {
            None => slot.run.as_ref().map(|run| run.held),
            Some(leases) if leases.valid_tenure(self.now).is_none() => None,
            // Keep claiming the shard until its release is stored, because the next owner reads the lease table as soon
            // as the claim disappears.
            Some(leases) => (leases.owns(shard) && self.was_last_owner(slot)).then_some(Held {
                shard,
                moves: slot.moves,
                epoch: slot.epoch,
            }),
        });
        let unclean = (0..).zip(&self.slots).filter(|(_, slot)| slot.unclean).map(|(shard, _)| shard);
        let notes = Notes {
            unclean: unclean.collect(),
            leaving: self.config.message_port.is_some() && self.leaving_since.is_some(),
            recovering: self.is_recovering(),
            catching_up: self.is_catching_up() && !self.is_departing(),
            caught_up: !self.is_catching_up(),
            failing: self.is_failing(),
            isolated: self.was_isolated(),
            minority: self.warns_newcomers(),
            port: self.port_notes(),
            balance: self.balance_notes(),
            loans: self.loans.notes(),
            ..self.store_notes()
        };
        Claim {
            incarnation: self.config.incarnation,
            sequence: self.publisher.claim.as_ref().map_or(0, |claim| claim.sequence),
            addr: self.config.own.addr.to_string(),
            shards: self.config.shards,
            leases: self.leases.is_some(),
            weight: self.weight(),
            left,
            view: self.view.filter(|_| self.stage == Stage::Active),
            ready: self.agreement > Agreement::Pending && self.may_start_shards() && self.awaited().next().is_some(),
            held: held.collect(),
            notes,
            session: self.session(),
            epoch_sum: self.epoch_sum(),
            revoked: if left { Vec::new() } else { self.participants.revoked.iter().copied().collect() },
        }
    }
}
