//! Lets the old owner resume with a state that an optional move could not deliver.
//!
//! The old owner *lends* the state: the claim that releases the shard lists a loan. A run that starts under that claim
//! *borrows* the state. If its fetch fails, it ends before the application sees it, and its node publishes that it has
//! *returned* the loan. Claims reach the lender even if the link between the two nodes is cut.
//!
//! A borrower cannot know whether an unanswered confirmation has arrived. The lender therefore keeps a confirmed state
//! as a *spare*, which no run can read.
//!
//! # Why a state is never in two runs
//!
//! Only one process can confirm a loan, and only its return brings the spare back. A process borrows each loan for one
//! run, which either uses the state or returns it. It returns nothing that a peer has requested from it. An ordinary
//! confirmation by any other run ends the loan.

use std::collections::BTreeMap;
use std::time::Duration;

use super::states::Offer;
use super::{Origin, ShardMachine, Source};
use crate::claims::{Borrowed, LOAN_TAG_BITS, LoanNotes};
use crate::sharding::participants::{Member, Participants};
use crate::sharding::table::Peer;
use crate::sharding::transfer::Receipt;

/// This node's loans, by shard.
#[derive(Debug, Default)]
pub(super) struct Loans {
    lent: BTreeMap<u32, Loan>,
    /// An entry remains for as long as its lender lists the loan.
    debts: BTreeMap<u32, Debt>,
    count: u32,
}

#[derive(Debug)]
struct Loan {
    tag: u32,
    /// The id of the state.
    state: u64,
    /// Whether an earlier loan of this state was returned.
    is_renewed: bool,
    spare: Option<Spare>,
}

#[derive(Debug)]
struct Spare {
    offer: Offer,
    /// The incarnation that has confirmed the state.
    borrower: u64,
    since: Duration,
}

#[derive(Debug)]
struct Debt {
    lender: Peer,
    incarnation: u64,
    tag: u32,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Fetching,
    /// The run has given the state up, but still holds the shard.
    Returning,
    Returned,
    /// The state can no longer be returned.
    Settled,
}

impl Debt {
    /// Returns the lender, if it still lists the loan.
    fn lender<'a>(&self, shard: u32, participants: &'a Participants) -> Option<&'a Member> {
        participants.members.get(&self.lender.id).filter(|Member { claim, .. }| {
            claim.incarnation == self.incarnation && claim.notes.loans.lent.get(&shard) == Some(&self.tag)
        })
    }
}

impl Loans {
    pub(super) fn was_returned(&self, shard: u32) -> bool {
        self.lent.get(&shard).is_some_and(|loan| loan.is_renewed && loan.spare.is_none())
    }

    /// Ends the loan of a state that was returned before. Returns `false` if there is none.
    pub(super) fn end_returned(&mut self, shard: u32) -> bool {
        self.was_returned(shard) && self.lent.remove(&shard).is_some()
    }

    /// Returns `true` if a live peer may still return a shard's state.
    pub(super) fn is_borrowed(&self, shard: u32, participants: &Participants) -> bool {
        self.borrower(shard, participants, false).is_some()
    }

    fn borrower<'a>(&self, shard: u32, participants: &'a Participants, is_returned: bool) -> Option<&'a Member> {
        let note = Borrowed { tag: self.lent.get(&shard)?.tag, is_returned };
        participants.live().find(|member| member.claim.notes.loans.borrowed.get(&shard) == Some(&note))
    }

    /// Ends the loan of a state that a run has confirmed without borrowing it.
    pub(super) fn end(&mut self, state: u64) {
        self.lent.retain(|_, loan| loan.state != state);
    }

    pub(super) fn notes(&self) -> LoanNotes {
        let open = self.debts.iter().filter(|(_, debt)| debt.stage != Stage::Settled);
        let note = |debt: &Debt| Borrowed { tag: debt.tag, is_returned: debt.stage == Stage::Returned };
        LoanNotes {
            lent: self.lent.iter().map(|(shard, loan)| (*shard, loan.tag)).collect(),
            borrowed: open.map(|(shard, debt)| (*shard, note(debt))).collect(),
        }
    }
}

/// The lender's side.
impl ShardMachine {
    /// Lends the states of the shards that have stopped for an optional move.
    pub(super) fn lend_states(&mut self) {
        for shard in Vec::from_iter(self.states.offers.keys().copied()) {
            let slot = &self.slots[shard as usize];
            if self.may_keep(slot) && slot.run.is_none() && !self.loans.lent.contains_key(&shard) {
                self.lend(shard, false);
            }
        }
    }

    fn lend(&mut self, shard: u32, is_renewed: bool) {
        let Some(offer) = self.states.offers.get(&shard) else { return };
        self.loans.count = self.loans.count.wrapping_add(1);
        let tag = self.loans.count.wrapping_add(self.config.incarnation as u32) % (1 << LOAN_TAG_BITS);
        self.loans.lent.insert(shard, Loan { tag, state: offer.id, is_renewed, spare: None });
    }

    /// Confirms a state for its borrower, and keeps it as a spare.
    pub(super) fn confirm_loan(&mut self, now: Duration, shard: u32, receipt: Receipt) -> Result<(), String> {
        let is_open = |loan: &Loan| {
            loan.tag == receipt.tag
                && loan.state == receipt.id
                && loan.spare.as_ref().is_none_or(|spare| spare.borrower == receipt.borrower)
        };
        if !self.loans.lent.get(&shard).is_some_and(is_open) {
            return Err("the previous owner no longer lends the state".to_owned());
        }
        if let Some(offer) = self.confirm_state(now, shard, receipt.id)?
            && let Some(loan) = self.loans.lent.get_mut(&shard)
        {
            loan.spare = Some(Spare { offer, borrower: receipt.borrower, since: now });
        }
        Ok(())
    }

    /// Takes back the states that were returned, and ends the loans that no peer can return.
    pub(super) fn update_loans(&mut self, now: Duration) {
        for shard in Vec::from_iter(self.loans.lent.keys().copied()) {
            let is_borrowed = self.loans.is_borrowed(shard, &self.participants);
            let returner = self.loans.borrower(shard, &self.participants, true);
            let Some(loan) = self.loans.lent.remove(&shard) else { continue };
            let is_open = match (&loan.spare, returner) {
                _ if self.slots[shard as usize].run.is_some() => false,
                (Some(spare), Some(returner)) => spare.borrower == returner.claim.incarnation,
                (Some(spare), None) => is_borrowed || now < spare.since + self.config.handoff_timeout,
                (None, _) => self.states.offers.get(&shard).is_some_and(|offer| offer.id == loan.state),
            };
            match returner.map(|returner| returner.peer.clone()) {
                _ if !is_open => {}
                Some(returner) => self.take_back(now, shard, loan, &returner),
                None => _ = self.loans.lent.insert(shard, loan),
            }
        }
    }

    /// Continues as if the borrower's run had never started, and refuses the move.
    fn take_back(&mut self, now: Duration, shard: u32, loan: Loan, borrower: &Peer) {
        self.states.offers.extend(loan.spare.map(|spare| (shard, spare.offer)));
        let Some(offer) = self.states.offers.get_mut(&shard) else { return };
        offer.forget_reader(now, &borrower.id);
        self.urgent_for.insert(borrower.id.clone());

        // If the move cannot be called off, another loan would only be returned again, and no run would ever serve.
        let may_keep =
            self.weight() > 0 && !self.is_target(shard) && self.plan_with_target(shard, &self.config.own.id).is_some();
        let slot = &mut self.slots[shard as usize];
        if slot.last.as_ref().is_some_and(|(last, _)| last == borrower) {
            slot.last = Some((self.config.own.clone(), self.config.incarnation));
        }
        slot.fallback = None;
        slot.giver = may_keep.then(|| self.config.own.id.clone());
        if may_keep {
            self.refuse_move(shard, "the target could not fetch the state");
            self.lend(shard, true);
        }
    }
}

/// The borrower's side.
impl ShardMachine {
    /// Borrows the state for a run that is starting, if the previous owner lends it.
    pub(super) fn borrow_state(&mut self, shard: u32, origin: &Origin) {
        if let Some(earlier) = self.loans.debts.get_mut(&shard) {
            earlier.stage = Stage::Settled;
        } else if let Origin::Released(lender) | Origin::Failed(lender) = origin
            && let Some(Member { claim, live: true, .. }) = self.participants.members.get(&lender.id)
            && let Some(&tag) = claim.notes.loans.lent.get(&shard)
            && self.config.message_port.is_some()
        {
            let debt = Debt { lender: lender.clone(), incarnation: claim.incarnation, tag, stage: Stage::Fetching };
            self.loans.debts.insert(shard, debt);
        }
    }

    fn open_debt(&self, shard: u32) -> Option<&Debt> {
        self.loans.debts.get(&shard).filter(|debt| debt.stage == Stage::Fetching)
    }

    /// Returns the peer from which a shard's run borrows its state. Call [`ShardMachine::return_state`] if the fetch
    /// fails, or makes no progress within the source's patience.
    #[must_use]
    pub fn lender(&self, shard: u32) -> Option<Source> {
        self.source(self.open_debt(shard)?.lender(shard, &self.participants)?, self.config.longest_pause() * 2 / 5)
    }

    /// Returns the confirmation for the state `id`, if that is borrowed from `source`.
    #[must_use]
    pub fn receipt(&self, shard: u32, source: &Source, id: u64) -> Option<Receipt> {
        let debt = self.open_debt(shard).filter(|debt| debt.incarnation == source.endpoint.incarnation)?;
        Some(Receipt { id, tag: debt.tag, borrower: self.config.incarnation })
    }

    /// Gives up a borrowed state. If this returns `true`, the run must end without loading. Otherwise the lender
    /// cannot take the shard back, and the fetch has the usual time limits.
    pub fn return_state(&mut self, shard: u32) -> bool {
        let lender = self.open_debt(shard).and_then(|debt| debt.lender(shard, &self.participants));
        let can_return = lender.is_some_and(|lender| lender.live && lender.claim.weight > 0)
            && self.states.offers.get(&shard).is_none_or(|copy| !copy.was_requested);
        if let Some(debt) = self.loans.debts.get_mut(&shard).filter(|_| can_return) {
            debt.stage = Stage::Returning;
            self.forget_state(shard);
        }
        can_return
    }

    /// Returns `true` if a shard must not start, because its lender has yet to take the state back.
    pub(super) fn awaits_lender(&self, shard: u32) -> bool {
        let debt = self.loans.debts.get(&shard).filter(|debt| matches!(debt.stage, Stage::Returning | Stage::Returned));
        debt.and_then(|debt| debt.lender(shard, &self.participants)).is_some_and(|lender| lender.live)
            || self.is_returned_among_peers(shard)
    }

    /// Returns `true` if a peer has returned a loan that another peer still lists. A new plan can name this node as the
    /// target meanwhile, and its run would find no state, because the lender has only the spare.
    fn is_returned_among_peers(&self, shard: u32) -> bool {
        let peers = || self.participants.live().filter(|member| member.peer.id != self.config.own.id);
        let mut returned = peers().filter_map(|peer| peer.claim.notes.loans.borrowed.get(&shard));
        returned.any(|note| {
            note.is_returned && peers().any(|lender| lender.claim.notes.loans.lent.get(&shard) == Some(&note.tag))
        })
    }

    pub(super) fn update_debts(&mut self) {
        self.loans.debts.retain(|&shard, debt| {
            let slot = &mut self.slots[shard as usize];
            let is_released = slot.run.is_none() && !self.leases.as_ref().is_some_and(|leases| leases.owns(shard));
            if debt.stage == Stage::Fetching && slot.run.as_ref().is_none_or(|run| run.serving_since.is_some()) {
                debt.stage = Stage::Settled;
            } else if debt.stage == Stage::Returning && is_released {
                debt.stage = Stage::Returned;
                if slot.last.as_ref().is_some_and(|(_, incarnation)| *incarnation == self.config.incarnation) {
                    slot.last = Some((debt.lender.clone(), debt.incarnation));
                }
            }
            debt.stage == Stage::Returning || debt.lender(shard, &self.participants).is_some()
        });
    }
}
