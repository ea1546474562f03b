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
mod watch;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use self::record::{Content, LeaseTable, SessionRecord};
pub use self::record::{Lane, Operation, Record, Request, Response};
use self::session::Own;
use self::watch::Watch;
use super::claim::Session;
use super::placement::mix;
use super::rules::{Rule, Rules};

/// The maximum interval between reads of a watched session or of the table.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The state that the caller wants to reach.
#[derive(Debug, Default)]
pub(super) struct Goal {
    /// The shards to start.
    pub(super) acquire: BTreeSet<u32>,
    /// The shards that are running or stopping. All others are released.
    pub(super) keep: BTreeSet<u32>,
    /// Sessions to watch, in addition to the owners of the shards to start.
    pub(super) watch: BTreeSet<Session>,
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
    /// The session was revoked and its shards are free.
    Revoked(Session),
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
    },
}

/// One node's side of the lease protocol.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Leases {
    instance: String,
    lease: Duration,
    pub(super) rules: Rules,
    last_id: u64,
    own: Option<Own>,
    create_at: Duration,
    watches: BTreeMap<Session, Watch>,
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
    /// The last error of a session request and of a table request. Each is cleared when a later request succeeds.
    errors: [Option<String>; 2],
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
            last_id: seed,
            own: None,
            create_at: Duration::ZERO,
            watches: BTreeMap::new(),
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
            errors: [None, None],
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
        self.errors.iter().flatten().next().map(String::as_str)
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
        if matches!(lane, Lane::Own(_) | Lane::Table) {
            self.errors[usize::from(lane == Lane::Table)] = match &response {
                Response::Failed(reason) => Some(reason.clone()),
                _ => None,
            };
        }
        match lane {
            Lane::Table => self.on_table_response(now, response),
            Lane::Own(id) => self.on_session_response(now, id, response),
            Lane::Watch(id) => self.on_watch_response(now, id, response),
            Lane::Cleanup(_) => self.cleanups = self.cleanups.saturating_sub(1),
        }
    }

    /// Sends the requests that are due. The caller must first handle all pending events, so that `goal` reflects the
    /// shards already granted.
    pub(super) fn step(&mut self, now: Duration, goal: &Goal) {
        self.step_table(now, goal);
        self.step_session(now, goal);
        let own = self.own.as_ref().map(|own| own.session);
        let owners = goal.acquire.iter().filter_map(|shard| *self.table.owners.get(*shard as usize)?);
        let wanted: BTreeSet<_> =
            owners.chain(goal.watch.iter().copied()).filter(|session| Some(*session) != own).collect();
        self.step_watches(now, &wanted);
    }

    /// Returns the next time after `now` at which a request may be due or the lease ends.
    pub(super) fn next_deadline(&self, now: Duration) -> Option<Duration> {
        let own = self.own.iter().flat_map(|own| [Some(own.next), own.valid_until]).flatten();
        let watches = self.watches.values().map(|watch| watch.next);
        own.chain(watches).chain([self.create_at, self.retry_at, self.poll_at]).filter(|at| *at > now).min()
    }

    fn poll_interval(&self) -> Duration {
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

    fn is_revoked(&self, session: Session) -> bool {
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
            if released || owner.is_some_and(|owner| self.is_revoked(owner)) {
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
        self.transaction = Transaction::Writing { table, grants };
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
            (Transaction::Writing { table, grants }, Response::Written(_)) => {
                self.table = table;
                self.events.extend(grants);
                self.finish_transaction();
            }
            (_, Response::Conflict) => {
                // Keep the random retry delay short. One of the competing nodes succeeds in each round, and shards stay
                // paused until the last node has succeeded. The delay starts at zero and doubles only with every second
                // conflict, up to 1 s.
                let window = 1 << (self.conflicts / 2).min(10);
                let delay = mix(self.last_id ^ now.as_nanos() as u64) % window;
                (self.dirty, self.retry_at) = (true, now + Duration::from_millis(delay));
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
        (self.transaction, self.conflicts) = (Transaction::Idle, 0);
        let is_done = |session: &Session| self.is_revoked(*session) && !self.table.owners.contains(&Some(*session));
        for session in self.watches.keys().copied().filter(is_done).collect::<Vec<_>>() {
            self.watches.remove(&session);
            self.send(Lane::Cleanup(session.id), Operation::Delete);
            self.events.push_back(LeaseEvent::Revoked(session));
        }
    }
}
