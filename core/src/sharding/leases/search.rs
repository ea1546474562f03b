//! Finds the table: in the home store, or else in the other store if a move has marked it.

use std::time::Duration;

use super::Leases;
use super::refusal::Refusal;
use super::request::{Operation, Response, Side};
use super::transaction::Transaction;
use crate::claims::lease_record::{Closed, Content, Lane, LeaseTable, Record};
use crate::sharding::rules::Rule;

/// The read that is in flight. The later steps carry the result from the home store.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Search {
    Home,
    Other(NoTable),
    Mark(NoTable),
    /// The other table again. The one that was read before the mark could have been a copy.
    Marked(NoTable),
    /// The home store again, before a refusal. A move between the two reads can make them contradict each other.
    HomeAgain {
        earlier: NoTable,
        refusal: Refusal,
    },
}

impl Search {
    const fn side(&self, home: Side) -> Side {
        match self {
            Self::Home | Self::HomeAgain { .. } => home,
            Self::Other(_) | Self::Mark(_) | Self::Marked(_) => home.other(),
        }
    }
}

/// The result of a read that found no table.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum NoTable {
    Absent,
    Closed(Closed, u64),
    Unmarked,
    Failed(String),
}

impl From<Response> for NoTable {
    fn from(response: Response) -> Self {
        match response {
            Response::Absent => Self::Absent,
            Response::Found(Record(Content::Closed(closed)), version) => Self::Closed(closed, version),
            other => Self::Failed(other.into_error()),
        }
    }
}

impl Leases {
    pub(super) fn search(&mut self, floor: u64, search: Search) {
        let lane = if matches!(search, Search::Mark(_)) { Lane::Mark } else { Lane::Table };
        self.send(search.side(self.home), lane, Operation::Read);
        self.transaction = Transaction::Reading { floor, search };
    }

    pub(super) fn on_search_response(&mut self, now: Duration, floor: u64, search: Search, response: Response) {
        match (search, response) {
            (Search::Other(home), Response::Found(Record(Content::Table(_)), _)) if self.rules.has(Rule::Mark) => {
                self.search(floor, Search::Mark(home));
            }
            (search, Response::Found(Record(Content::Table(table)), version)) => {
                self.accept_table(now, search.side(self.home), table, Some(version), floor);
            }
            (Search::Home, response) => self.continue_without_home_table(now, floor, response.into()),
            (Search::HomeAgain { earlier, refusal }, response) => match NoTable::from(response) {
                home if home == earlier => self.refuse(now, refusal),
                home => self.continue_without_home_table(now, floor, home),
            },
            (Search::Mark(home), Response::Found(..)) => self.search(floor, Search::Marked(home)),
            (Search::Mark(home), Response::Absent) => self.end_search(now, floor, home, NoTable::Unmarked),
            (Search::Other(home) | Search::Mark(home) | Search::Marked(home), response) => {
                self.end_search(now, floor, home, response.into());
            }
        }
    }

    /// Goes on to the other store if that may have the table, and otherwise ends the search.
    fn continue_without_home_table(&mut self, now: Duration, floor: u64, home: NoTable) {
        self.located &= !matches!(home, NoTable::Closed(..));
        if self.has_two_stores && (home != NoTable::Absent || self.rules.has(Rule::BothEmpty)) {
            self.search(floor, Search::Other(home));
        } else {
            self.end_search(now, floor, home, NoTable::Absent);
        }
    }

    fn end_search(&mut self, now: Duration, floor: u64, home: NoTable, other: NoTable) {
        let refusal = match (&home, &other) {
            (NoTable::Failed(error), _) | (_, NoTable::Failed(error)) => {
                // A session in the redirected store alone would attract shards that this node cannot start.
                if !self.located && self.twin().is_none() {
                    self.delete_session(self.home);
                }
                return self.fail_transaction(now, error.clone());
            }
            (NoTable::Absent, NoTable::Absent) => {
                let table = LeaseTable::empty(self.table.epochs.len(), self.epoch_base);
                return self.accept_table(now, self.home, table, None, floor);
            }
            (NoTable::Closed(home, home_version), NoTable::Closed(other, other_version)) => {
                if self.activate(other, self.home, home.id, *home_version)
                    || self.activate(home, self.home.other(), other.id, *other_version)
                {
                    return;
                }
                Refusal::Closed
            }
            (_, NoTable::Unmarked) => Refusal::Unmarked,
            (NoTable::Absent, _) if self.located => Refusal::Outdated,
            _ => Refusal::Closed,
        };
        self.search(floor, Search::HomeAgain { earlier: home, refusal });
    }

    fn accept_table(&mut self, now: Duration, side: Side, table: LeaseTable, version: Option<u64>, floor: u64) {
        if let Some(refusal) = self.refusal_of(&table, floor) {
            return self.refuse(now, refusal);
        }
        let has_moved = side != self.home || (table.arrival.is_some() && table.arrival != self.table.arrival);
        if has_moved && self.table.creator.is_some() {
            // This node has seen the table before and after a move, so it follows the same table as its peers.
            self.joining = None;
            // Only a listing reveals the twins of crashed nodes.
            self.sweep_by(now + self.poll_interval() * 2);
        }
        if side != self.home {
            self.change_home();
        }
        self.table = table;
        self.located = true;
        self.refusal = None;
        match self.note_table_found() {
            Some(peer) => self.refuse(now, Refusal::Foreign(peer)),
            None => self.transaction = Transaction::Read { version },
        }
    }

    /// Follows the table into the other store. The twin becomes the session, so that the runs continue.
    fn change_home(&mut self) {
        if self.twin().is_none() {
            self.delete_session(self.home);
        }
        std::mem::swap(&mut self.own, &mut self.twin);
        self.home = self.home.other();
        self.session_error = None;
    }

    fn refuse(&mut self, now: Duration, refusal: Refusal) {
        self.end_order(Err(refusal.to_string()));
        self.abandon();
        self.refusal = Some(refusal);
        self.dirty = true;
        self.retry_at = now + self.poll_interval();
    }
}
