//! An exhaustive model of the agreement on one step, among three voters.
//!
//! Votes, the choice of a proposal and quorums come from the real code. Each proposer makes one attempt with its own
//! record, and may stop anywhere. A request arrives at any later time, more than once, or never. A voter restarts from
//! its stored bytes, loses its disk, or learns the decided step.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use stateright::{Checker as _, HasDiscoveries, Model, Property};

use super::fixtures::{disk, layout, record};
use crate::rows::decisions::saved::{Saved, choose};
use crate::rows::model::layout::DiskId;
use crate::rows::model::message::{Ballot, Proposal};
use crate::rows::model::record::Record;

const VOTERS: [&str; 3] = ["a1", "b1", "c1"];
const EMPTY_DISK: DiskId = DiskId(1);

const ONE_RECORD: &str = "all proposers decide the same record";
const NEXT_STEP_IS_FREE: &str = "no vote for one step binds the next";

/// A rule that a control leaves out.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Omission {
    /// A proposer ignores the accepted proposals.
    Choosing,
    /// A restart loses the promise.
    SavingPromises,
    /// A restart loses the accepted proposal.
    SavingProposals,
    /// An empty disk takes its predecessor's id.
    DiskIds,
    /// A voter ignores the step of a request.
    Steps,
}

/// A voter's state, which is hashed once.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Voter {
    saved: Arc<Saved>,
    hash: u64,
}

impl Voter {
    fn new(saved: Saved) -> Self {
        let mut hasher = DefaultHasher::new();
        saved.hash(&mut hasher);
        Self { saved: Arc::new(saved), hash: hasher.finish() }
    }
}

impl Hash for Voter {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write_u64(self.hash);
    }
}

/// An accepted proposal, as the numbers of the proposers whose ballot and record it has.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq)]
struct Accepted {
    ballot: usize,
    next: usize,
}

#[derive(Clone, Debug, Default, Hash, PartialEq, Eq)]
struct Proposer {
    /// The voters that have agreed in the present phase.
    agreed: [bool; 3],
    reported: [Option<Accepted>; 3],
    /// The record of the second phase.
    next: Option<usize>,
    has_decided: bool,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq)]
struct State {
    voters: [Voter; 3],
    proposers: Vec<Proposer>,
    has_lost_disk: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Deliver { proposer: usize, voter: usize, is_second_phase: bool, is_reply_lost: bool },
    Learn { proposer: usize, voter: usize },
    Restart(usize),
    LoseDisk,
}

struct Agreement {
    record: Record,
    /// The record of each proposer.
    wishes: Vec<Record>,
    loses_replies: bool,
    without: Option<Omission>,
}

fn ballot(proposer: usize) -> Ballot {
    Ballot { round: 1, proposer: proposer as u64 }
}

impl Agreement {
    fn new(proposers: usize, without: Option<Omission>) -> Self {
        let record = record("a1 b1 c1");
        let wishes = [record.next(), record.begin(layout("a1 b1 c2")), record.begin(layout("a2 b1 c1"))];
        Self { wishes: wishes[..proposers].to_vec(), record, loses_replies: false, without }
    }

    fn number_of(&self, next: &Record) -> usize {
        self.wishes.iter().position(|wish| wish == next).unwrap()
    }

    fn new_voter(&self, id: &str, disk: DiskId) -> Voter {
        let mut saved = Saved::new(id.to_owned(), disk);
        saved.learn(&self.record, disk);
        Voter::new(saved)
    }

    /// Counts a vote, and ends the phase if that makes a quorum.
    fn count(&self, number: usize, proposer: &mut Proposer, voter: usize, saved: &Saved) {
        proposer.agreed[voter] = true;
        if proposer.next.is_none() {
            proposer.reported[voter] = saved.accepted.as_ref().map(|accepted| Accepted {
                ballot: accepted.ballot.proposer as usize,
                next: self.number_of(&accepted.next),
            });
        }
        let has_agreed = |one| VOTERS.iter().zip(proposer.agreed).any(|(id, agreed)| agreed && disk(id) == one);
        if !self.record.has_quorum(has_agreed) {
            return;
        }
        let reported = proposer.reported.iter().flatten().filter(|_| self.without != Some(Omission::Choosing));
        let accepted = reported.map(|one| Proposal { ballot: ballot(one.ballot), next: self.wishes[one.next].clone() });
        let next = proposer.next.unwrap_or_else(|| self.number_of(&choose(self.wishes[number].clone(), accepted)));
        *proposer = Proposer { next: Some(next), has_decided: proposer.next.is_some(), ..Proposer::default() };
    }
}

impl Model for Agreement {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let voters = VOTERS.map(|id| self.new_voter(id, disk(id)));
        vec![State { voters, proposers: vec![Proposer::default(); self.wishes.len()], has_lost_disk: false }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let mut offer = |action, is_possible: bool| actions.extend(is_possible.then_some(action));
        for voter in 0..VOTERS.len() {
            let is_member = state.voters[voter].saved.disk != EMPTY_DISK;
            for (proposer, attempt) in state.proposers.iter().enumerate().filter(|_| is_member) {
                for is_second_phase in [false, true] {
                    let deliver = |is_reply_lost| Action::Deliver { proposer, voter, is_second_phase, is_reply_lost };
                    let is_sent = !is_second_phase || attempt.next.is_some();
                    offer(deliver(false), is_sent);
                    offer(deliver(true), is_sent && self.loses_replies);
                }
                offer(Action::Learn { proposer, voter }, attempt.has_decided);
            }
            offer(Action::Restart(voter), is_member);
        }
        offer(Action::LoseDisk, !state.has_lost_disk);
    }

    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let mut state = before.clone();
        match action {
            Action::Deliver { proposer: number, voter, is_second_phase, is_reply_lost } => {
                let proposer = &mut state.proposers[number];
                let mut saved = Saved::clone(&before.voters[voter].saved);
                let stamp = if self.without == Some(Omission::Steps) { saved.stamp() } else { Some(self.record.stamp) };
                let next = proposer.next.filter(|_| is_second_phase).map(|next| self.wishes[next].clone());
                saved.vote(stamp, ballot(number), next);

                let is_awaited = !is_reply_lost && !proposer.has_decided && is_second_phase == proposer.next.is_some();
                if is_awaited && saved.stamp() == stamp && saved.promised == ballot(number) {
                    self.count(number, proposer, voter, &saved);
                }
                if saved != *before.voters[voter].saved {
                    state.voters[voter] = Voter::new(saved);
                }
            }
            Action::Learn { proposer, voter } => {
                let mut saved = Saved::clone(&before.voters[voter].saved);
                saved.learn(&self.wishes[before.proposers[proposer].next?], EMPTY_DISK);
                state.voters[voter] = Voter::new(saved);
            }
            Action::Restart(voter) => {
                let mut saved = restarted(&before.voters[voter]);
                match self.without {
                    Some(Omission::SavingPromises) => saved.promised = Ballot::default(),
                    Some(Omission::SavingProposals) => saved.accepted = None,
                    _ => {}
                }
                state.voters[voter] = Voter::new(saved);
            }
            // The voters are interchangeable.
            Action::LoseDisk => {
                let new_disk = if self.without == Some(Omission::DiskIds) { disk(VOTERS[0]) } else { EMPTY_DISK };
                state.has_lost_disk = true;
                state.voters[0] = self.new_voter(VOTERS[0], new_disk);
            }
        }
        (state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(ONE_RECORD, |_, state| {
                let mut decided = state.proposers.iter().filter(|one| one.has_decided).map(|one| one.next);
                decided.next().is_none_or(|first| decided.all(|other| other == first))
            }),
            Property::<Self>::always(NEXT_STEP_IS_FREE, |model, state| {
                let saved = state.voters.iter().map(|voter| &voter.saved);
                let mut advanced = saved.filter(|saved| saved.stamp() != Some(model.record.stamp));
                advanced.all(|saved| saved.accepted.is_none() && saved.promised == Ballot::default())
            }),
            Property::<Self>::sometimes("a proposer decides another's record after a disk is lost", |_, state| {
                state.has_lost_disk && state.proposers[1].has_decided && state.proposers[1].next == Some(0)
            }),
            Property::<Self>::sometimes("an accepted proposal loses", |model, state| {
                let mut accepted = state.voters.iter().filter_map(|voter| voter.saved.accepted.as_ref());
                let winner = &state.proposers[1];
                winner.has_decided && winner.next == Some(1) && accepted.any(|one| one.next == model.wishes[0])
            }),
            Property::<Self>::sometimes("a voter learns the step during another attempt", |model, state| {
                let is_accepting = |one: &Proposer| one.next.is_some() && !one.has_decided;
                state.voters[1].saved.stamp() != Some(model.record.stamp) && state.proposers.iter().any(is_accepting)
            }),
        ]
    }
}

/// Returns the state that a voter reads from its stored bytes. There are few such states, and decoding is slow.
fn restarted(voter: &Voter) -> Saved {
    thread_local!(static DECODED: RefCell<BTreeMap<u64, Saved>> = RefCell::default());
    let decode = || Saved::decode(&voter.saved.encode().unwrap()).unwrap();
    DECODED.with_borrow_mut(|decoded| decoded.entry(voter.hash).or_insert_with(decode).clone())
}

fn check(model: Agreement) {
    let proposers = model.wishes.len();
    let checked = model.checker().spawn_dfs().join();
    println!("SOAK agreement model: {proposers} proposers: {} states", checked.unique_state_count());
    checked.assert_properties();
}

#[test]
fn two_proposers_decide_the_same_step() {
    check(Agreement::new(2, None));
}

mod slow {
    use super::*;

    #[test]
    fn proposers_decide_the_same_step_although_replies_are_lost() {
        check(Agreement { loses_replies: true, ..Agreement::new(2, None) });
    }

    #[test]
    fn three_proposers_decide_the_same_step() {
        check(Agreement::new(3, None));
    }

    #[test]
    fn the_model_checker_finds_a_violation_without_each_rule() {
        for (omission, property) in [
            (Omission::Choosing, ONE_RECORD),
            (Omission::SavingPromises, ONE_RECORD),
            (Omission::SavingProposals, ONE_RECORD),
            (Omission::DiskIds, ONE_RECORD),
            (Omission::Steps, NEXT_STEP_IS_FREE),
        ] {
            let checker = Agreement::new(2, Some(omission)).checker();
            let checked = checker.finish_when(HasDiscoveries::AllOf([property].into())).spawn_dfs().join();
            assert!(checked.discovery(property).is_some(), "{omission:?}");
        }
    }
}
