//! Reads, modifies and writes the table. A node has one such request in flight, across both stores.

use std::collections::BTreeSet;
use std::time::Duration;

use super::moving::MoveStep;
use super::request::{Operation, Response};
use super::search::Search;
use super::{Goal, LeaseEvent, Leases};
use crate::claims::lease_record::{Content, Lane, LeaseTable};
use crate::hash::mix;
use crate::sharding::rules::Rule;

/// The longest delay before a write of the table is retried after a conflict.
const MAX_CONFLICT_DELAY: Duration = Duration::from_secs(1);

/// The number of poll intervals for which a deferred shard is left to its planned successor.
const DEFERRED_POLLS: u32 = 3;

/// The stage of a read-modify-write of the table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Transaction {
    #[default]
    Idle,
    /// A read is in flight. `floor` is the value of `Goal::floor`, the lowest acceptable epoch sum, when the search
    /// began. A later value could reflect writes that the response does not include yet.
    Reading {
        floor: u64,
        search: Search,
    },
    Read {
        version: Option<u64>,
    },
    Writing {
        table: LeaseTable,
        grants: Vec<LeaseEvent>,
        sent: Duration,
    },
    Moving(MoveStep),
}

impl Leases {
    fn owned(&self) -> impl Iterator<Item = u32> {
        (0..self.table.owners.len() as u32).filter(|shard| self.owns(*shard))
    }

    pub(super) fn is_released(&self) -> bool {
        self.transaction == Transaction::Idle && !self.dirty && self.owned().next().is_none()
    }

    pub(super) fn step_table(&mut self, now: Duration, goal: &Goal) {
        let wanted = if self.valid_tenure(now).is_some() { goal.acquire.clone() } else { BTreeSet::new() };
        self.dirty |= !wanted.is_subset(&self.requested);
        self.dirty |= self.free_since.keys().any(|(shard, _)| wanted.contains(shard) && !goal.deferred.contains(shard));
        self.free_since.retain(|(shard, _), _| goal.deferred.contains(shard));
        self.requested = wanted;
        if let Transaction::Read { version } = self.transaction {
            self.modify_table(now, goal, version);
        }
        if self.transaction != Transaction::Idle || now < self.retry_at {
            return;
        }
        let must_free =
            self.owned().any(|shard| !goal.keep.contains(&shard)) || self.watches.values().any(|watch| watch.revoked);
        let is_behind = self.is_joining() && self.table.epoch_sum() < goal.floor;
        let may_be_lost = is_behind && self.table.creator.is_none();
        let polls = !self.requested.is_empty() || is_behind || (self.has_two_stores && self.rules.has(Rule::Poll));
        if self.dirty || must_free || may_be_lost || self.move_state.has_orders() || (polls && now >= self.poll_at) {
            self.dirty = false;
            self.move_state.take_next_order();
            self.note_table_read();
            self.search(goal.floor, Search::Home);
        }
    }

    /// Returns the first of the consecutive epochs that this process was granted, given that `epoch` is one of them.
    fn own_since(&self, shard: u32, epoch: u64) -> u64 {
        let adjacent = self.own_epochs.get(&shard).filter(|known| epoch <= known.end().saturating_add(1));
        adjacent.map_or(epoch, |known| *known.start())
    }

    /// Records the epochs that the table grants to this process, including those of writes that were never confirmed.
    fn record_own_epochs(&mut self) {
        for (shard, (owner, &epoch)) in (0..).zip(self.table.owners.iter().zip(&self.table.epochs)) {
            if owner.is_some_and(|owner| self.has_created(owner.id)) {
                let since = self.own_since(shard, epoch);
                self.own_epochs.insert(shard, since..=epoch);
            }
        }
    }

    /// Returns the deferred shards that have only just become free.
    fn in_transit(&mut self, now: Duration, goal: &Goal) -> BTreeSet<u32> {
        let free = goal.deferred.iter().filter(|shard| self.table.owners.get(**shard as usize) == Some(&None));
        let keys = free.map(|&shard| (shard, self.table.epochs[shard as usize]));
        self.free_since = keys.map(|key| (key, self.free_since.get(&key).copied().unwrap_or(now))).collect();

        let delay = self.poll_interval() * DEFERRED_POLLS;
        self.free_since.iter().filter(|(_, since)| now < **since + delay).map(|((shard, _), _)| *shard).collect()
    }

    /// Frees and acquires shards in the table that was just read.
    fn modify_table(&mut self, now: Duration, goal: &Goal, version: Option<u64>) {
        self.record_own_epochs();
        let in_transit = self.in_transit(now, goal);
        let mut table = self.table.clone();
        let mut grants = Vec::new();
        for (shard, owner) in (0..).zip(&mut table.owners) {
            let released = self.owns(shard) && !goal.keep.contains(&shard);
            if released || owner.is_some_and(|owner| self.is_revoked(owner.id)) {
                *owner = None;
            }
        }
        if let Some(((session, _), tenure)) = self.session().zip(self.valid_tenure(now)) {
            for &shard in goal.acquire.difference(&in_transit) {
                let Some(owner @ None) = table.owners.get_mut(shard as usize) else { continue };
                *owner = Some(session);
                let epoch = &mut table.epochs[shard as usize];
                *epoch += u64::from(self.rules.has(Rule::NewEpoch) || !self.owns(shard));
                table.creator.get_or_insert(session.id);
                let own_since = self.own_since(shard, *epoch);
                grants.push(LeaseEvent::Granted { shard, epoch: *epoch, own_since, tenure });
            }
        }
        self.update_move(&mut table);
        self.poll_at = now + self.poll_interval();
        if table == self.table && grants.is_empty() {
            self.finish_transaction();
            return self.advance_move(goal, version);
        }
        self.write(self.home, Lane::Table, Content::Table(table.clone()), version);
        self.transaction = Transaction::Writing { table, grants, sent: now };
    }

    pub(super) fn on_table_response(&mut self, now: Duration, response: Response) {
        match (std::mem::take(&mut self.transaction), response) {
            (Transaction::Reading { floor, search }, response) => self.on_search_response(now, floor, search, response),
            (Transaction::Moving(step), response) => self.on_move_response(now, step, response),
            (Transaction::Writing { table, grants, .. }, Response::Written(_)) => {
                if !grants.is_empty() {
                    self.joining = None;
                }
                self.table = table;
                self.record_own_epochs();
                // The move's next step needs a read that leaves nothing to write.
                self.dirty |= self.is_moving();
                self.events.extend(grants);
                self.finish_transaction();
            }
            (Transaction::Writing { sent, .. }, Response::Conflict) => {
                // Each attempt transfers the whole table twice, and only one of the competing nodes succeeds. Spread
                // their retries over a time that doubles with each conflict, starting at the duration of an attempt.
                let window = (now.saturating_sub(sent) * (2 << self.conflicts.min(10))).min(MAX_CONFLICT_DELAY);
                let thousandths = (mix(self.last_id ^ now.as_nanos() as u64) % 1000) as u32;
                self.dirty = true;
                self.retry_at = now + window * thousandths / 1000;
                self.conflicts = self.conflicts.saturating_add(1);
            }
            (transaction, response) => {
                if let (Transaction::Writing { grants, .. }, false) =
                    (transaction, self.rules.has(Rule::ConfirmedGrant))
                {
                    self.events.extend(grants);
                }
                self.fail_transaction(now, response.into_error());
            }
        }
        self.checked |= !matches!(self.transaction, Transaction::Reading { .. });
    }

    pub(super) fn fail_transaction(&mut self, now: Duration, error: String) {
        self.fail_order(&error);
        self.dirty = true;
        self.retry_at = now + self.poll_interval() / 4;
        self.table_error = Some(error);
    }

    /// Deletes the revoked sessions that no longer own any shard.
    fn finish_transaction(&mut self) {
        self.transaction = Transaction::Idle;
        self.conflicts = 0;
        self.table_error = None;
        let done = self
            .watches
            .iter()
            .filter(|((side, id), watch)| watch.revoked && (*side != self.home || !self.table.has_owner(*id)));
        for (side, session) in done.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.watches.remove(&(side, session));
            self.send(side, Lane::Cleanup(session), Operation::Delete);
            self.events.push_back(LeaseEvent::Revoked(session));
        }
    }
}
