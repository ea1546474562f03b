//! Moves the table to the other store. An order only begins or cancels a move. Every participant takes the later steps,
//! so a move needs no coordinator. Each write is a compare-and-swap.
//!
//! 1. **Begin.** Reserve the table's key in the destination, mark that store, and name the reservation in the table.
//!    The redirect of an earlier move serves as a reservation.
//! 2. **Twins.** Each participant that finds this reservation opens a session beside it, its *twin*. From then on its
//!    lease needs both sessions. Owners record their twins in the table.
//! 3. **Redirect.** When every owner has a twin, replace the table with a redirect to the destination. The move can no
//!    longer be cancelled.
//! 4. **Activate.** Replace the reservation with the redirect's table, which has the same epochs and the twins as
//!    owners.
//! 5. **Release.** A participant that reads a table without a move deletes its session in the other store.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::request::{Operation, Response, Side};
use super::transaction::Transaction;
use super::{Goal, LeaseEvent, Leases};
use crate::claims::Session;
use crate::claims::lease_record::{Closed, Content, Lane, LeaseTable, Move, Record, Redirect};
use crate::hash::mix;
use crate::sharding::rules::Rule;

/// An operator's request. `S` identifies the destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LeaseOrder<S = String> {
    /// Begin a move, unless it has begun or finished.
    Move {
        /// The destination.
        to: S,
        /// Whether only to check that the move can begin.
        dry_run: bool,
    },
    /// Cancel the move, if there is one and the table is not redirected yet.
    Cancel,
}

/// This node's part in a move.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct MoveState {
    /// The numbered orders that wait for a read of the table.
    queued: VecDeque<(u64, LeaseOrder<Side>)>,
    order: Option<(u64, LeaseOrder<Side>)>,
    /// The id of the reservation that this node has found in its other store.
    verified: Option<u64>,
    /// The last error from the destination.
    pub(super) error: Option<String>,
}

/// The request of a move that is in flight. `version` is that of the table in the home store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum MoveStep {
    /// A read of the destination, before the move begins.
    Inspect {
        version: u64,
        dry_run: bool,
    },
    Mark {
        version: u64,
        target: u64,
    },
    /// A read of the destination, before this node opens a twin or redirects the table.
    Verify {
        version: u64,
        target: u64,
        redirect: bool,
    },
    /// A write to the table's key in either store. The next read shows its outcome.
    Replace,
}

impl MoveState {
    pub(super) fn has_orders(&self) -> bool {
        self.order.is_some() || !self.queued.is_empty()
    }

    pub(super) fn take_next_order(&mut self) {
        self.order = self.order.or_else(|| self.queued.pop_front());
    }
}

impl Leases {
    /// Queues an order. [`LeaseEvent::Ordered`] reports its result.
    pub(in crate::sharding) fn order(&mut self, number: u64, order: LeaseOrder<Side>) {
        self.move_state.queued.push_back((number, order));
    }

    pub(in crate::sharding) const fn is_moving(&self) -> bool {
        self.table.moving.is_some()
    }

    pub(in crate::sharding) fn move_error(&self) -> Option<&str> {
        self.move_state.error.as_deref()
    }

    /// Returns `true` if the table is moving, and this node's other store is the destination.
    pub(super) fn needs_twin(&self) -> bool {
        self.table.moving.as_ref().is_some_and(|moving| Some(moving.target) == self.move_state.verified)
    }

    pub(super) fn end_order(&mut self, result: Result<(), String>) {
        self.events.extend(self.move_state.order.take().map(|(number, _)| LeaseEvent::Ordered(number, result)));
    }

    pub(super) fn fail_order(&mut self, error: &str) {
        self.end_order(Err(format!("a request to a lease store failed: {error}. It is safe to try again")));
    }

    /// Cancels the move or records this node's twin, in a table that is about to be written.
    pub(super) fn update_move(&self, table: &mut LeaseTable) {
        if matches!(self.move_state.order, Some((_, LeaseOrder::Cancel))) {
            table.moving = None;
        }
        let Some(moving) = &mut table.moving else { return };
        if let Some((own, (twin, _))) = self.own_id().zip(self.twin()).filter(|_| self.needs_twin()) {
            moving.twins.insert(own, twin);
        }
        let owners: BTreeSet<u64> = table.owners.iter().flatten().map(|owner| owner.id).collect();
        moving.twins.retain(|id, _| owners.contains(id));
    }

    /// Takes the next step, after a read of the table that left nothing to write.
    pub(super) fn advance_move(&mut self, goal: &Goal, version: Option<u64>) {
        match (self.move_state.order.map(|(_, order)| order), self.is_moving(), version) {
            (Some(LeaseOrder::Move { to, .. }), true, _) if to == self.home => {
                self.end_order(Err("the leases are moving out of that store; cancel that move instead".to_owned()));
            }
            (Some(LeaseOrder::Move { to, dry_run }), false, Some(version)) if to != self.home => {
                return self.read_destination(MoveStep::Inspect { version, dry_run });
            }
            (Some(LeaseOrder::Move { to, .. }), false, None) if to != self.home => {
                self.end_order(Err("there is no lease table yet; try again when a shard runs".to_owned()));
            }
            _ => self.end_order(Ok(())),
        }
        let (Some(moving), Some(version)) = (&self.table.moving, version) else {
            self.move_state.verified = None;
            self.move_state.error = None;
            return;
        };
        let have_twins = self.table.owners.iter().flatten().all(|owner| moving.twins.contains_key(&owner.id));
        let redirect = goal.may_redirect && self.twin().is_some() && (have_twins || !self.rules.has(Rule::AllTwins));
        if self.has_two_stores && !goal.close && (redirect || !self.needs_twin()) {
            let target = moving.target;
            self.read_destination(MoveStep::Verify { version, target, redirect });
        }
    }

    pub(super) fn on_move_response(&mut self, now: Duration, step: MoveStep, response: Response) {
        let destination = self.home.other();
        let reservation = match &response {
            Response::Found(Record(Content::Closed(closed)), _) => Some(closed.id),
            _ => None,
        };
        match (step, response, reservation) {
            (MoveStep::Replace, Response::Failed(error), _) => self.fail_transaction(now, error),
            (MoveStep::Replace, ..) => self.refresh(),
            (_, Response::Failed(error), _) => {
                self.fail_order(&error);
                self.move_state.error = Some(error); self.poll_at = now + self.poll_interval();
            }
            (MoveStep::Inspect { .. }, Response::Found(..), None) => self.end_order(Err(
                "the destination already has a lease table of this name. If it is a copy that no instance uses, delete it"
                    .to_owned(),
            )),
            (MoveStep::Inspect { dry_run: true, .. }, ..) => self.end_order(Ok(())),
            (MoveStep::Inspect { version, .. }, _, None) => {
                let reservation = Closed { id: mix(self.seed ^ version), redirect: None };
                self.replace(destination, Content::Closed(reservation), None);
            }
            (MoveStep::Inspect { version, .. }, _, Some(target)) => {
                self.write(destination, Lane::Mark, Content::Mark, None);
                self.transaction = Transaction::Moving(MoveStep::Mark { version, target });
            }
            (MoveStep::Mark { version, target }, ..) => {
                let table = LeaseTable { moving: Some(Move { target, twins: BTreeMap::new() }), ..self.table.clone() };
                self.replace(self.home, Content::Table(table), Some(version));
            }
            (MoveStep::Verify { version, target, redirect }, ..)
                if reservation == Some(target) || !self.rules.has(Rule::SameDestination) =>
            {
                self.move_state.verified = Some(target); self.move_state.error = None;
                if redirect {
                    self.redirect(version, target);
                }
            }
            // A peer has finished the move meanwhile.
            (MoveStep::Verify { .. }, Response::Found(..), None) => self.poll_at = now + self.poll_interval() / 4,
            (MoveStep::Verify { .. }, ..) => {
                let error = "the destination lacks the move's reservation, so it was wiped or differs between instances";
                self.move_state.error = Some(error.to_owned());
            }
        }
    }

    fn redirect(&mut self, version: u64, target: u64) {
        let mut successor = LeaseTable { arrival: Some(target), ..self.table.clone() };
        let moving = successor.moving.take().filter(|_| self.rules.has(Rule::Translate));
        let twin_of = |owner: &Session| moving.as_ref()?.twins.get(&owner.id).copied();
        for owner in successor.owners.iter_mut().flatten() {
            *owner = twin_of(owner).unwrap_or(*owner);
        }
        let redirect = Closed { id: mix(self.seed ^ target), redirect: Some(Box::new(Redirect { target, successor })) };
        self.replace(self.home, Content::Closed(redirect), Some(version));
    }

    /// Activates the table in `source` if that is a redirect and names the record `id` in `side`. Returns whether it
    /// does.
    pub(super) fn activate(&mut self, source: &Closed, side: Side, id: u64, version: u64) -> bool {
        let redirect =
            source.redirect.as_ref().filter(|redirect| redirect.target == id || !self.rules.has(Rule::Identity));
        let Some(redirect) = redirect else { return false };
        self.replace(side, Content::Table(redirect.successor.clone()), Some(version));
        true
    }

    fn read_destination(&mut self, step: MoveStep) {
        self.send(self.home.other(), Lane::Table, Operation::Read);
        self.transaction = Transaction::Moving(step);
    }

    fn replace(&mut self, side: Side, content: Content, expected: Option<u64>) {
        self.write(side, Lane::Table, content, expected);
        self.transaction = Transaction::Moving(MoveStep::Replace);
    }
}
