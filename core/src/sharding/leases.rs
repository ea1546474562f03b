//! The lease protocol. It has no leader, and its safety does not depend on gossip.
//!
//! The store holds one table with the owning session and the epoch of each shard, and one record per session. A node
//! renews its session every third of the lease. A peer that sees a session unchanged for a whole lease revokes it by
//! compare-and-swap and then frees its shards in the table.
//!
//! A shard starts only after the store has confirmed a write that raised the shard's epoch. If the outcome of a write
//! is unknown, the node reads the table and raises the epoch again. Once a write is confirmed, none of the node's
//! earlier, delayed writes can succeed.
//!
//! A node may have two stores. Its *home* is the one in which it last found the table.

mod moving;
mod refusal;
mod request;
mod search;
mod session;
mod sweep;
mod transaction;
mod watch;
mod witness;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::time::Duration;

pub use self::moving::LeaseOrder;
use self::moving::MoveState;
use self::refusal::Refusal;
pub use self::request::{Operation, Request, Response, Side};
use self::session::Own;
use self::sweep::Sweep;
use self::transaction::Transaction;
use self::watch::Watch;
pub(super) use self::witness::Witness;
use self::witness::{Answers, Joining};
use super::rules::{Rule, Rules};
use crate::claims::Session;
use crate::claims::lease_record::{Content, Lane, LeaseTable, Record, SessionRecord};

/// The maximum interval between reads of a watched session or of the table.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The state that the caller wants to reach.
#[derive(Debug, Default)]
pub(super) struct Goal {
    /// The shards to start.
    pub(super) acquire: BTreeSet<u32>,
    /// Those of them that may be moving between peers out of reach. They are acquired only if they stay free.
    pub(super) deferred: BTreeSet<u32>,
    /// The shards that are running or stopping. All others are released.
    pub(super) keep: BTreeSet<u32>,
    /// Sessions to watch, in addition to the owners of the shards to start.
    pub(super) neighbours: BTreeSet<Session>,
    /// The sessions of all live peers, by id.
    pub(super) live: BTreeMap<u64, Session>,
    /// The ids of the peers' sessions that are not in the home store.
    pub(super) away: BTreeSet<u64>,
    /// The peers with which a joining node compares its store.
    pub(super) witnesses: Vec<Witness>,
    /// The queries of joining peers for this node.
    pub(super) queries: BTreeSet<u32>,
    /// Whether all live peers are prepared for the table to move.
    pub(super) may_redirect: bool,
    /// The highest epoch sum that a peer has published. A stored table with a lower sum is outdated.
    pub(super) floor: u64,
    /// Whether to renew the session. `false` if this node is not taking part yet, or the application is unresponsive.
    pub(super) renew: bool,
    /// Whether to delete the session once all shards are released.
    pub(super) close: bool,
}

/// Identifies a session together with the twins that succeed it. A run lasts at most as long as its tenure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Tenure(u64);

/// A change that the caller must act on.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum LeaseEvent {
    /// The shard may start with this epoch, if the tenure is still valid. All of its epochs from `own_since` on were
    /// granted to this process.
    Granted { shard: u32, epoch: u64, own_since: u64, tenure: Tenure },
    /// The session with this id was revoked, and its shards are free.
    Revoked(u64),
    /// The order with this number has ended.
    Ordered(u64, Result<(), String>),
}

/// One node's side of the lease protocol.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Leases {
    instance: String,
    lease: Duration,
    pub(super) rules: Rules,
    pub(super) has_two_stores: bool,
    /// The epochs of a new table start above this number.
    pub(super) epoch_base: u64,
    pub(super) home: Side,
    /// Whether the table was in `home` at the last successful read.
    pub(super) located: bool,
    /// The ids of this process's sessions count up from `seed` to `last_id`.
    seed: u64,
    last_id: u64,
    own: Option<Own>,
    /// This node's session in the other store, during a move.
    twin: Option<Own>,
    move_state: MoveState,
    /// `None` once this node has been granted a shard, or knows that it shares its peers' store.
    joining: Option<Joining>,
    pub(super) answers: Answers,
    create_at: Duration,
    watches: BTreeMap<(Side, u64), Watch>,
    sweep: Sweep,
    /// Whether the store has shown an open session of an earlier process of this instance.
    pub(super) found_predecessor: bool,
    /// The latest table that was read or written.
    table: LeaseTable,
    /// For each shard, the latest consecutive epochs that are known to have been granted to this process.
    own_epochs: BTreeMap<u32, RangeInclusive<u64>>,
    /// When each deferred shard was first found free, by shard and epoch.
    free_since: BTreeMap<(u32, u64), Duration>,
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
    pub(super) refusal: Option<Refusal>,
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
            has_two_stores: false,
            epoch_base: 0,
            home: Side::First,
            located: false,
            seed,
            last_id: seed,
            own: None,
            twin: None,
            move_state: MoveState::default(),
            joining: Some(Joining::default()),
            answers: Answers::default(),
            create_at: Duration::ZERO,
            watches: BTreeMap::new(),
            sweep: Sweep::default(),
            found_predecessor: false,
            table: LeaseTable::empty(shards as usize, 0),
            own_epochs: BTreeMap::new(),
            free_since: BTreeMap::new(),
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

    /// Returns the confirmed session and the end of its lease, which may have passed. With a twin, the earlier end
    /// counts.
    pub(super) fn session(&self) -> Option<(Session, Duration)> {
        let own = self.own.as_ref()?;
        let until = match (own.valid_until?, self.twin().filter(|_| self.rules.has(Rule::NeedTwin))) {
            (until, None) => until,
            (_, Some((_, twin))) if !self.rules.has(Rule::NeedOld) => twin,
            (until, Some((_, twin))) => until.min(twin),
        };
        Some((own.session, until))
    }

    /// Returns the confirmed session in the other store, and the end of its lease.
    pub(super) fn twin(&self) -> Option<(Session, Duration)> {
        self.twin.as_ref().and_then(|twin| Some((twin.session, twin.valid_until?)))
    }

    /// Returns the current tenure if the lease is valid.
    pub(super) fn valid_tenure(&self, now: Duration) -> Option<Tenure> {
        self.session().filter(|(_, until)| now < *until).and(self.own.as_ref()).map(|own| own.tenure)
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

    /// Returns the sum of the epochs, or 0 if no shard was ever granted.
    pub(super) fn epoch_sum(&self) -> u64 {
        self.table.creator.map_or(0, |_| self.table.epoch_sum())
    }

    pub(super) fn has_created_table(&self) -> bool {
        self.table.creator.is_some_and(|session| self.has_created(session))
    }

    pub(super) fn error(&self) -> Option<&str> {
        self.session_error.as_deref().or(self.table_error.as_deref())
    }

    /// Stops renewing the session. Peers revoke it after one lease, and this node creates a new one.
    pub(super) fn abandon(&mut self) {
        self.own = None;
        self.delete_session(self.home.other());
    }

    /// Reads the table again as soon as possible.
    pub(super) const fn refresh(&mut self) {
        self.dirty = true;
    }

    /// Records a response. Call [`Leases::step`] afterwards.
    pub(super) fn on_response(&mut self, now: Duration, side: Side, lane: Lane, response: Response) {
        match lane {
            Lane::Table | Lane::Mark => self.on_table_response(now, response),
            Lane::Own(id) => self.on_session_response(now, side, id, response),
            Lane::Watch(id) => self.on_watch_response(now, side, id, response),
            Lane::Probe(id) => self.on_probe_response(now, id, response),
            Lane::Cleanup(_) | Lane::Sessions => self.on_sweep_response(now, side, lane, response),
        }
    }

    /// Sends the requests that are due. The caller must first handle all pending events, so that `goal` reflects the
    /// shards already granted.
    pub(super) fn step(&mut self, now: Duration, goal: &Goal) {
        self.step_witnesses(now, goal);
        self.step_table(now, goal);
        self.step_session(now, goal);
        self.step_sweep(now, goal);
        self.step_watches(now, goal);
    }

    /// Returns the next time after `now` at which a request may be due or the lease ends.
    pub(super) fn next_deadline(&self, now: Duration) -> Option<Duration> {
        let own = self.own.iter().chain(&self.twin).flat_map(|own| [Some(own.next), own.valid_until]).flatten();
        let watches = self.watches.values().map(|watch| watch.next).chain(self.sweep.due).chain(self.probe_times());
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

    fn send(&mut self, side: Side, lane: Lane, operation: Operation) {
        self.cleanups += u32::from(operation == Operation::Delete);
        self.requests.push_back(Request { side, lane, operation });
    }

    fn write(&mut self, side: Side, lane: Lane, content: Content, expected: Option<u64>) {
        self.send(side, lane, Operation::Write { record: Record(content), expected });
    }

    fn session_record(&self, renewals: u64, revoked: bool) -> Content {
        Content::Session(SessionRecord { writer: self.instance.clone(), lease_ms: self.lease_ms(), renewals, revoked })
    }
}
