//! Runs reviews, and reports their results.
//!
//! A review is a [round](super::round), followed by further ones while there is a change of a roster to announce. An
//! export, a leave and an operator each order one. A node also starts one if a scope needs a round. The nodes take
//! turns by name for that, so that usually one of them does the work and informs the others.

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use super::message::{Envelope, Response};
use super::round::{PeerRound, Round, Unreached};
use super::{BUSY_INTERVAL, Question, Transfers};
use crate::backoff::Backoff;
use crate::clock::Now;
use crate::kv::codec::Scope;
use crate::kv::gossip::durability::local_copy::LocalCopy;
use crate::kv::gossip::durability::local_copy::roster::Urgency;
use crate::kv::gossip::durability::local_copy::succession::{
    Attendees, Conditions, Effort, Next, RoundResult, retire_legacy_roster,
};
use crate::kv::gossip::durability::own_node;
use crate::kv::gossip::durability::peer_copy::by_name;
use crate::kv::gossip::durability::roster::{Participant, Tally};
use crate::kv::gossip::{Contents, GossipStore};

/// The time that a node leaves to each member with a lower name, before it starts a review itself.
const TURN: Duration = Duration::from_secs(1);

/// The pause after reviews that have not removed their cause.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(15));

/// Maximum number of rounds in a review. More than two are needed only if the roster changes meanwhile, or if a delete
/// crosses later writes during an export.
const MAX_ROUNDS: u32 = 8;

/// How long exports must stay refused before that is a problem.
const BLOCKED_AFTER: Duration = Duration::from_secs(60);

/// Why a review is ordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// To get every change that the members have.
    Export,
    /// To make the live members the roster, even if they are too few.
    AcceptLoss,
    /// To take this node out of the roster, and to pass on its disk. Call [`Transfers::leave`] first.
    Leave,
}

/// The result of a review.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Reviewed {
    /// The id of the order.
    pub id: u64,
    /// The scopes that the review has covered. The others are catching up.
    pub scopes: BTreeSet<Scope>,
    /// Why this node may lack changes, and the remedy.
    pub refusal: Option<String>,
    /// A description of each loss that was accepted.
    pub accepted: Vec<String>,
    /// Whether this node's values have ever been on another node.
    pub has_met: bool,
}

#[derive(Clone, Copy, Debug)]
struct Order {
    id: u64,
    purpose: Purpose,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct Review {
    pub(super) round: Option<Round>,
    /// The number of rounds of the running review.
    rounds: u32,
    /// The orders that the running review serves.
    serving: Vec<Order>,
    waiting: Vec<Order>,
    results: VecDeque<Reviewed>,
    accepted: Vec<String>,
    /// When the next review starts without an order.
    due: Option<Instant>,
    /// The number of reviews since there was last no need for one.
    pub(super) attempts: u32,
    unreached: Option<Unreached>,
    refused_since: Option<Instant>,
    /// When the next step is needed for another reason.
    wake_at: Option<Instant>,
    /// Whether the store had values at the last step.
    pub(super) had_values: bool,
    /// Whether this node is leaving, and has begun to pass on its disk.
    pub(super) is_passing_on: bool,
}

impl Review {
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.due.into_iter().chain(self.wake_at).min()
    }

    fn serves(&self, purpose: Purpose) -> bool {
        self.serving.iter().any(|order| order.purpose == purpose)
    }

    /// Abandons the running review. Its orders wait for the next one.
    pub(super) fn interrupt(&mut self) {
        self.round = None;
        self.waiting.append(&mut self.serving);
    }

    /// Forgets all orders, because their callers have lost them.
    pub(super) fn restart(&mut self) {
        self.interrupt();
        self.waiting.clear();
        self.results.clear();
    }
}

impl Transfers {
    /// Orders a review that begins after this call. [`Transfers::poll_reviewed`] returns its result with this id.
    pub fn order_review(&mut self, id: u64, purpose: Purpose) {
        self.has_input = true;
        self.review.waiting.push(Order { id, purpose });
    }

    /// Returns the result of the next order that is done.
    pub fn poll_reviewed(&mut self) -> Option<Reviewed> {
        self.review.results.pop_front()
    }

    pub(super) fn continue_review(&mut self, now: Now, store: &mut GossipStore) {
        self.review.had_values = store.contents.has_values();
        self.review.unreached.take_if(|unreached| store.peer(&unreached.peer).is_none());
        while self.review.round.is_some() || self.begin_review(now, store) {
            if let Some(round) = &mut self.review.round {
                round.proceed(now.mono, store, self.leaving, &mut self.requests);
            }
            let Some(round) = self.review.round.take_if(|round| round.is_done(store)) else { break };
            self.end_round(now, store, &round);
        }
        retire_legacy_roster(store, own_node(&self.name, self.disk.as_ref()), self.copies());

        let is_unsaved = self.disk.is_some() && self.copies().any(|copy| copy.has_unsaved_members(store));
        if let Some(disk) = self.disk.as_mut().filter(|_| is_unsaved) {
            disk.write_soon(now);
        }

        let is_refused = self.is_refused();
        let review = &mut self.review;
        review.refused_since = is_refused.then(|| review.refused_since.unwrap_or(now.mono));
        review.wake_at = match review.round {
            Some(_) => Some(now.mono + BUSY_INTERVAL),
            None => review.refused_since.map(|since| since + BLOCKED_AFTER).filter(|at| *at > now.mono),
        };
    }

    /// Starts a review if one is ordered or due. Returns whether a round has begun.
    fn begin_review(&mut self, now: Now, store: &GossipStore) -> bool {
        let delay = self.review_delay(store);
        let review = &mut self.review;
        if delay.is_none() {
            review.attempts = 0;
        }
        let pause = if review.attempts == 0 { Duration::ZERO } else { RETRY_BACKOFF.delay_after(review.attempts) };
        let due = delay.map(|delay| now.mono + delay + pause);
        review.due = due.map(|due| review.due.map_or(due, |earlier| earlier.min(due)));
        if review.waiting.is_empty() && review.due.is_none_or(|due| now.mono < due) {
            return false;
        }

        review.due = None;
        review.attempts = review.attempts.saturating_add(1);
        review.rounds = 0;
        review.serving = std::mem::take(&mut review.waiting);
        let is_bystander = store.contents.lock().fleet.current.is_bystander;
        let can_pass_on = !is_bystander && self.copies().any(|copy| copy.is_counted(store));
        if !can_pass_on && self.review.serving.iter().all(|order| order.purpose == Purpose::Leave) {
            self.review.unreached = None;
            self.end_review(BTreeSet::new());
            return false;
        }
        self.begin_round(store, if is_bystander { Effort::Fetch } else { Effort::Send });
        true
    }

    /// Returns how long this node leaves a review to the others, or `None` if there is no need for one.
    fn review_delay(&self, store: &GossipStore) -> Option<Duration> {
        if self.leaving || store.contents.lock().fleet.current.is_bystander {
            return None;
        }
        let urgency =
            self.copies().filter_map(|copy| copy.urgency(store, &self.name, self.disk.as_ref(), &self.live)).max();
        if urgency == Some(Urgency::AtOnce) {
            return Some(Duration::ZERO);
        }
        let is_needed = urgency.is_some() || self.is_refused();
        // The first turn belongs to the nodes that join or leave.
        let turns = 1 + store.peers.iter().filter(|peer| peer.name < self.name).count();
        is_needed.then(|| TURN * turns as u32)
    }

    fn begin_round(&mut self, store: &GossipStore, effort: Effort) {
        self.review.round = Some(Round::begin(store, self.copies(), self.disk.is_some(), effort));
    }

    /// Handles the outcome of a request of the running round.
    pub(super) fn round_request_completed(
        &mut self,
        now: Now,
        store: &mut GossipStore,
        id: u64,
        result: Result<Envelope<Response>, String>,
    ) {
        let mut round = self.review.round.take();
        if let Some(part) = round.as_mut().and_then(|round| round.awaiting(id)) {
            match result {
                Ok(response) => {
                    let result = self.advance_round(now, store, part, response.header);
                    part.response_handled(result);
                }
                Err(error) => part.request_failed(now.mono, &error),
            }
        }
        self.review.round = round;
    }

    fn advance_round(
        &mut self,
        now: Now,
        store: &mut GossipStore,
        part: &mut PeerRound,
        response: Response,
    ) -> Result<(), String> {
        let Some(scopes) = part.unsummarized() else {
            return part.advance(now.mono, store, &mut self.replicas, response);
        };
        let question = Question { peer: part.peer.name.clone(), scopes: scopes.to_vec() };
        self.summaries_received(now, store, &question, response)?;
        part.compare(now, store, &mut self.replicas, self.disk.as_ref());
        Ok(())
    }

    fn end_round(&mut self, now: Now, store: &GossipStore, round: &Round) {
        self.review.rounds += 1;
        self.review.unreached = round.unreached(store);
        let is_last = self.review.rounds >= MAX_ROUNDS;
        let is_leave = self.review.serves(Purpose::Leave) && round.effort > Effort::Fetch && !round.scopes.is_empty();
        let next = self.apply_round(now, store, round, is_last);
        // The first round has brought the deletes that make a node repeat its writes, so a leave needs a second.
        let must_pass_on = is_leave && round.effort != Effort::PassOn;
        if is_last || (next == Next::Done && !must_pass_on) {
            let is_served = |scope: &&Scope| self.replicas.get(*scope).is_some_and(|replica| replica.local.is_served());
            let scopes = round.scopes.keys().filter(is_served).cloned().collect();
            self.end_review(scopes);
        } else if is_leave {
            self.review.is_passing_on = true;
            self.begin_round(store, Effort::PassOn);
        } else {
            self.begin_round(store, if next == Next::Announce { Effort::Announce } else { round.effort });
        }
    }

    /// Passes the result of a round to the roster of each scope.
    fn apply_round(&mut self, now: Now, store: &GossipStore, round: &Round, is_last: bool) -> Next {
        let result = RoundResult {
            effort: round.effort,
            mark: round.mark,
            reached: round.reached().map(by_name).collect(),
            has_reached_all: self.review.unreached.is_none(),
            is_last,
            is_loss_ordered: self.review.serves(Purpose::AcceptLoss),
        };
        let disk = self.disk.as_ref();
        let conditions = Conditions::of(now, store, disk, &result);
        // This round still counts the legacy roster, of which the conditions have a copy.
        if result.is_loss_ordered {
            store.contents.lock().doubts.record.roster = Default::default();
        }

        let lacks_writes = self.review.serves(Purpose::Export) && round.has_crossed(store);
        let mut next = if lacks_writes { Next::Repeat } else { Next::Done };
        for (scope, roster) in &round.scopes {
            let Some(replica) = self.replicas.get_mut(scope).filter(|replica| replica.local.is_served()) else {
                continue;
            };
            let own = Participant { stays: !self.leaving, ..replica.local.participant(&self.name, disk) };
            let attendees = Attendees { own, peers: round.attendance(store, scope), roster: *roster };
            replica.is_shared |= self.leaving && result.has_reached_all;
            next = next.max(replica.local.apply_round(&conditions, &attendees, &mut self.review.accepted));
        }
        next
    }

    fn end_review(&mut self, scopes: BTreeSet<Scope>) {
        let result = Reviewed {
            id: 0,
            scopes,
            refusal: self.refusal(),
            accepted: std::mem::take(&mut self.review.accepted),
            has_met: self.copies().filter_map(LocalCopy::roster).any(|roster| roster.has_met),
        };
        let review = &mut self.review;
        review.results.extend(review.serving.drain(..).map(|order| Reviewed { id: order.id, ..result.clone() }));
    }

    fn shortfalls(&self) -> impl Iterator<Item = (&Scope, &Tally)> {
        let served = self.copies().filter(|copy| copy.is_served());
        served.filter_map(|copy| Some((&copy.scope, copy.shortfall.as_ref()?)))
    }

    /// Returns `true` if there are values, and the last round was not enough to export them.
    fn is_refused(&self) -> bool {
        self.review.had_values && (self.review.unreached.is_some() || self.shortfalls().next().is_some())
    }

    /// Describes the members that the last round lacked, if they were too many.
    pub(super) fn shortfall(&self) -> Option<String> {
        self.shortfalls().next().map(|(scope, tally)| tally.describe(&scope.name))
    }

    fn refusal(&self) -> Option<String> {
        if let Some(shortfall) = self.shortfall() {
            return Some(format!(
                "{shortfall}. Start or reconnect those members, with their disks. If the disks are gone for good, \
                 restore missing values, remove those that have returned, and run `annulus kv accept-loss`"
            ));
        }
        let cause = &self.review.unreached.as_ref()?.cause;
        Some(format!("{cause}. If that member has just failed or is starting, try again in half a minute"))
    }

    /// Returns the refusal if it has lasted, or if waiting cannot end it.
    pub(super) fn export_blocked(&self, now: Now, contents: &Contents) -> Option<String> {
        let has_lasted = self.review.refused_since.is_some_and(|since| since + BLOCKED_AFTER <= now.mono);
        let is_hopeless = self.shortfalls().any(|(_, tally)| tally.is_hopeless());
        let state = contents.lock();
        let applies = !state.fleet.current.lacks_gossip_primary && !state.fleet.current.is_bystander;
        if applies && (has_lasted || is_hopeless) { self.refusal() } else { None }
    }
}
