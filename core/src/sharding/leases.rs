//! The lease protocol. It has no leader, and its safety does not depend on gossip.
//!
//! The store holds one table with the owning session and the epoch of each shard, and one record per session. A node
//! renews its session every third of the lease. A peer that sees a session unchanged for a whole lease revokes it by
//! compare-and-swap and then frees its shards in the table.
//!
//! A shard starts only after the store has confirmed a write that raised the shard's epoch. If the outcome of a write
//! is unknown, the node reads the table and raises the epoch again. Once a write is confirmed, none of the node's
//! earlier, delayed writes can succeed.

mod record;
mod session;
mod sweep;
mod watch;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use self::record::{Content, LeaseTable, SessionRecord};
pub use self::record::{Lane, Operation, Record, Request, Response};
use self::session::Own;
use self::sweep::Sweep;
use self::watch::Watch;
use super::claim::Session;
use super::placement::mix;
use super::rules::{Rule, Rules};

/// The maximum interval between reads of a watched session or of the table.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The longest delay before a write of the table is retried after a conflict.
const MAX_CONFLICT_DELAY: Duration = Duration::from_secs(1);

/// The state that the caller wants to reach.
#[derive(Debug, Default)]
pub(super) struct Goal {
    /// The shards to start.
    pub(super) acquire: BTreeSet<u32>,
    /// The shards that are running or stopping. All others are released.
    pub(super) keep: BTreeSet<u32>,
    /// Sessions to watch, in addition to the owners of the shards to start.
    pub(super) neighbours: BTreeSet<Session>,
    /// The sessions of all live peers, by id.
    pub(super) live: BTreeMap<u64, Session>,
    /// The highest epoch sum that a live peer has published. A stored table with a lower sum is outdated.
    pub(super) floor: u64,
    /// Whether to renew the session. `false` if this node is not taking part yet, or the application is unresponsive.
    pub(super) renew: bool,
    /// Whether to delete the session once all shards are released.
    pub(super) close: bool,
}

/// A change that the caller must act on.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum LeaseEvent {
    /// The shard may start with this epoch, if the session is still valid.
    Granted { shard: u32, epoch: u64, session: Session },
    /// The session with this id was revoked, and its shards are free.
    Revoked(u64),
}

/// The stage of a read-modify-write of the table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
enum Transaction {
    #[default]
    Idle,
    /// A read is in flight. `floor` is the value of `Goal::floor`, the lowest acceptable epoch sum, when the read was
    /// sent. A later value could reflect writes that the response does not include yet.
    Reading {
        floor: u64,
    },
    Read {
        version: Option<u64>,
    },
    Writing {
        table: LeaseTable,
        grants: Vec<LeaseEvent>,
        sent: Duration,
    },
}

/// One node's side of the lease protocol.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Leases {
    instance: String,
    lease: Duration,
    pub(super) rules: Rules,
    /// The ids of this process's sessions count up from `seed` to `last_id`.
    seed: u64,
    last_id: u64,
    own: Option<Own>,
    create_at: Duration,
    watches: BTreeMap<u64, Watch>,
    sweep: Sweep,
    /// Whether the store has shown an open session of an earlier process of this instance.
    pub(super) found_predecessor: bool,
    /// The latest table that was read or written.
    table: LeaseTable,
    transaction: Transaction,
    /// Whether the table must be read again.
    dirty: bool,
    /// The shards that the goal asked to start at the last step. A newly requested shard triggers an immediate read of
    /// the table.
    requested: BTreeSet<u32>,
    retry_at: Duration,
    poll_at: Duration,
    conflicts: u32,
    /// The number of deletions in flight.
    cleanups: u32,
    /// Whether the first read of the table has ended.
    pub(super) checked: bool,
    /// The reason why the stored table cannot be used.
    pub(super) refusal: Option<String>,
    /// The last error since the session was written. A read does not clear it, because a full store still serves reads.
    session_error: Option<String>,
    /// The last error since a read-modify-write of the table was completed.
    table_error: Option<String>,
    pub(super) requests: VecDeque<Request>,
    pub(super) events: VecDeque<LeaseEvent>,
}

impl Leases {
    /// Creates the state of a node without a session. `seed` must be random, because session ids count up from it.
    pub(super) fn new(instance: &str, shards: u32, lease: Duration, seed: u64) -> Self {
        Self {
            instance: instance.to_owned(),
            lease,
            rules: Rules::default(),
            seed,
            last_id: seed,
            own: None,
            create_at: Duration::ZERO,
            watches: BTreeMap::new(),
            sweep: Sweep::default(),
            found_predecessor: false,
            table: LeaseTable::empty(shards),
            transaction: Transaction::Idle,
            dirty: true,
            requested: BTreeSet::new(),
            retry_at: Duration::ZERO,
            poll_at: Duration::ZERO,
            conflicts: 0,
            cleanups: 0,
            checked: false,
            refusal: None,
            session_error: None,
            table_error: None,
            requests: VecDeque::new(),
            events: VecDeque::new(),
        }
    }

    /// Returns the confirmed session and the end of its lease, which may have passed.
    pub(super) fn session(&self) -> Option<(Session, Duration)> {
        self.own.as_ref().and_then(|own| Some((own.session, own.valid_until?)))
    }

    /// Returns the session if its lease is valid.
    pub(super) fn valid_session(&self, now: Duration) -> Option<Session> {
        self.session().filter(|(_, until)| now < *until).map(|(session, _)| session)
    }

    /// Returns `true` if the table assigns the shard to the current session.
    pub(super) fn owns(&self, shard: u32) -> bool {
        let owner = self.table.owners.get(shard as usize).copied().flatten();
        owner.is_some() && owner == self.session().map(|(session, _)| session)
    }

    /// Returns `true` if there is no session, and no deletion is in flight.
    pub(super) const fn is_closed(&self) -> bool {
        self.own.is_none() && self.cleanups == 0
    }

    pub(super) fn epoch_sum(&self) -> u64 {
        self.table.epoch_sum()
    }

    pub(super) fn error(&self) -> Option<&str> {
        self.session_error.as_deref().or(self.table_error.as_deref())
    }

    /// Stops renewing the session. Peers revoke it after one lease, and this node creates a new one.
    pub(super) fn abandon(&mut self) {
        self.own = None;
    }

    /// Reads the table again as soon as possible.
    pub(super) const fn refresh(&mut self) {
        self.dirty = true;
    }

    /// Records a response. Call [`Leases::step`] afterwards.
    pub(super) fn on_response(&mut self, now: Duration, lane: Lane, response: Response) {
        match (lane, &response) {
            (Lane::Own(_), Response::Failed(reason)) => self.session_error = Some(reason.clone()),
            (Lane::Table, Response::Failed(reason)) => self.table_error = Some(reason.clone()),
            _ => {}
        }
        match lane {
            Lane::Table => self.on_table_response(now, response),
            Lane::Own(id) => self.on_session_response(now, id, response),
            Lane::Watch(id) => self.on_watch_response(now, id, response),
            Lane::Cleanup(_) | Lane::Sessions => self.on_sweep_response(now, lane, response),
        }
    }

    /// Sends the requests that are due. The caller must first handle all pending events, so that `goal` reflects the
    /// shards already granted.
    pub(super) fn step(&mut self, now: Duration, goal: &Goal) {
        self.step_table(now, goal);
        self.step_session(now, goal);
        self.step_sweep(now, goal);
        self.step_watches(now, goal);
    }

    /// Returns the next time after `now` at which a request may be due or the lease ends.
    pub(super) fn next_deadline(&self, now: Duration) -> Option<Duration> {
        let own = self.own.iter().flat_map(|own| [Some(own.next), own.valid_until]).flatten();
        let watches = self.watches.values().map(|watch| watch.next).chain(self.sweep.due);
        own.chain(watches).chain([self.create_at, self.retry_at, self.poll_at]).filter(|at| *at > now).min()
    }

    fn own_id(&self) -> Option<u64> {
        self.own.as_ref().map(|own| own.session.id)
    }

    const fn has_created(&self, session: u64) -> bool {
        session.wrapping_sub(self.seed) <= self.last_id.wrapping_sub(self.seed)
    }

    pub(super) fn poll_interval(&self) -> Duration {
        (self.lease / 4).min(MAX_POLL_INTERVAL)
    }

    fn lease_ms(&self) -> u32 {
        u32::try_from(self.lease.as_millis()).unwrap_or(u32::MAX)
    }

    fn send(&mut self, lane: Lane, operation: Operation) {
        self.cleanups += u32::from(operation == Operation::Delete);
        self.requests.push_back(Request { lane, operation });
    }

    fn write_session(&mut self, lane: Lane, renewals: u64, revoked: bool, expected: Option<u64>) {
        let (writer, lease_ms) = (self.instance.clone(), self.lease_ms());
        let record = Record(Content::Session(SessionRecord { writer, lease_ms, renewals, revoked }));
        self.send(lane, Operation::Write { record, expected });
    }

    fn owned(&self) -> impl Iterator<Item = u32> {
        (0..self.table.owners.len() as u32).filter(|shard| self.owns(*shard))
    }

    fn is_released(&self) -> bool {
        self.transaction == Transaction::Idle && !self.dirty && self.owned().next().is_none()
    }

    fn is_revoked(&self, session: u64) -> bool {
        self.watches.get(&session).is_some_and(|watch| watch.revoked)
    }

    fn step_table(&mut self, now: Duration, goal: &Goal) {
        let wanted = if self.valid_session(now).is_some() { goal.acquire.clone() } else { BTreeSet::new() };
        self.dirty |= !wanted.is_subset(&self.requested);
        self.requested = wanted;
        if let Transaction::Read { version } = self.transaction {
            self.modify_table(now, goal, version);
        }
        if self.transaction != Transaction::Idle || now < self.retry_at {
            return;
        }
        let must_free =
            self.owned().any(|shard| !goal.keep.contains(&shard)) || self.watches.values().any(|watch| watch.revoked);
        if self.dirty || must_free || (!self.requested.is_empty() && now >= self.poll_at) {
            self.dirty = false;
            self.transaction = Transaction::Reading { floor: goal.floor };
            self.send(Lane::Table, Operation::Read);
        }
    }

    /// Frees and acquires shards in the table that was just read.
    fn modify_table(&mut self, now: Duration, goal: &Goal, version: Option<u64>) {
        let (mut table, mut grants) = (self.table.clone(), Vec::new());
        for (shard, owner) in (0..).zip(&mut table.owners) {
            let released = self.owns(shard) && !goal.keep.contains(&shard);
            if released || owner.is_some_and(|owner| self.is_revoked(owner.id)) {
                *owner = None;
            }
        }
        if let Some(session) = self.valid_session(now) {
            for &shard in &goal.acquire {
                let Some(owner @ None) = table.owners.get_mut(shard as usize) else { continue };
                *owner = Some(session);
                let epoch = &mut table.epochs[shard as usize];
                *epoch += u64::from(self.rules.has(Rule::NewEpoch) || !self.owns(shard));
                table.creator.get_or_insert(session.id);
                grants.push(LeaseEvent::Granted { shard, epoch: *epoch, session });
            }
        }
        self.poll_at = now + self.poll_interval();
        if table == self.table && grants.is_empty() {
            return self.finish_transaction();
        }
        self.send(Lane::Table, Operation::Write { record: Record(Content::Table(table.clone())), expected: version });
        self.transaction = Transaction::Writing { table, grants, sent: now };
    }

    fn on_table_response(&mut self, now: Duration, response: Response) {
        self.checked = true;
        match (std::mem::take(&mut self.transaction), response) {
            (Transaction::Reading { floor }, Response::Found(Record(Content::Table(table)), version)) => {
                self.accept_table(now, table, Some(version), floor);
            }
            (Transaction::Reading { floor }, Response::Absent) => {
                self.accept_table(now, LeaseTable::empty(self.table.epochs.len() as u32), None, floor);
            }
            (Transaction::Writing { table, grants, .. }, Response::Written(_)) => {
                self.table = table;
                self.events.extend(grants);
                self.finish_transaction();
            }
            (Transaction::Writing { sent, .. }, Response::Conflict) => {
                // Each attempt transfers the whole table twice, and only one of the competing nodes succeeds. Spread
                // their retries over a time that doubles with each conflict, starting at the duration of an attempt.
                let window = (now.saturating_sub(sent) * (2 << self.conflicts.min(10))).min(MAX_CONFLICT_DELAY);
                let thousandths = (mix(self.last_id ^ now.as_nanos() as u64) % 1000) as u32;
                (self.dirty, self.retry_at) = (true, now + window * thousandths / 1000);
                self.conflicts = self.conflicts.saturating_add(1);
            }
            (transaction, _) => {
                if let (Transaction::Writing { grants, .. }, false) =
                    (transaction, self.rules.has(Rule::ConfirmedGrant))
                {
                    self.events.extend(grants);
                }
                (self.dirty, self.retry_at) = (true, now + self.poll_interval() / 4);
            }
        }
    }

    fn accept_table(&mut self, now: Duration, table: LeaseTable, version: Option<u64>, floor: u64) {
        self.refusal = self.refusal_of(&table, floor);
        if self.refusal.is_some() {
            self.abandon();
            (self.dirty, self.retry_at) = (true, now + self.poll_interval());
        } else {
            self.table = table;
            self.transaction = Transaction::Read { version };
        }
    }

    fn refusal_of(&self, table: &LeaseTable, floor: u64) -> Option<String> {
        let (stored, configured) = (table.epochs.len(), self.table.epochs.len());
        if stored != configured {
            return Some(format!(
                "the lease store has a table of {stored} shards, but this node is configured with {configured}. The \
                 number of shards cannot change: configure {stored}, or use another table name"
            ));
        }
        let is_lower = table.epochs.iter().zip(&self.table.epochs).any(|(stored, known)| stored < known);
        let is_another = self.table.creator.is_some() && self.table.creator != table.creator;
        (is_another || is_lower || table.epoch_sum() < floor).then(|| {
            "the lease table is older than one that was already in use, so the store was wiped or restored from a \
             backup. No shard runs here, because epochs would repeat. Put the latest table back, or stop all \
             instances, reset the epochs stored with your data, and start them again. A node with another kv.root \
             than its peers also reports this"
                .to_owned()
        })
    }

    /// Deletes the revoked sessions that no longer own any shard.
    fn finish_transaction(&mut self) {
        (self.transaction, self.conflicts, self.table_error) = (Transaction::Idle, 0, None);
        let is_done = |id: &u64| self.is_revoked(*id) && self.table.owners.iter().flatten().all(|one| one.id != *id);
        for session in self.watches.keys().copied().filter(is_done).collect::<Vec<_>>() {
            self.watches.remove(&session);
            self.send(Lane::Cleanup(session), Operation::Delete);
            self.events.push_back(LeaseEvent::Revoked(session));
        }
    }
}
