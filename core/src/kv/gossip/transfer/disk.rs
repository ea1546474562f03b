//! Keeps the application's values on a disk, and confirms writes once they are there.
//!
//! The disk is one more copy to catch up from. For each scope, a starting node first reaches a verdict on that copy,
//! and then merges or replaces it. Only then does it write the scope's keys, because a write replaces a whole key.
//!
//! A batch holds all changed keys together with the records of their scopes, so a record never claims more than the
//! disk has. Confirmations that arrive during a write share the next batch.
//!
//! After [`Transfers::step`], run the task from [`Transfers::poll_disk`] and pass its outcome to
//! [`Transfers::disk_completed`].

mod confirm;
#[cfg(test)]
mod model;
mod record;
mod rows;
mod saved;
mod status;
mod task;
mod verdict;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use self::confirm::Waiter;
pub(super) use self::record::DurableMember;
pub use self::record::{Owner, Record};
use self::saved::Phase;
pub(super) use self::saved::{DISK_SUMMARY_LIFETIME, Saved};
pub use self::status::DiskStatus;
pub use self::task::{Batch, Outcome, Replaced, Row, Selection, Task};
use super::Transfers;
use super::replica::Replica;
use crate::clock::Now;
use crate::cold::CollectMap as _;
use crate::kv::codec::Scope;
use crate::kv::gossip::{GossipConfig, GossipStore};

/// Interval at which changes are written if nobody waits for them.
const WRITE_INTERVAL: Duration = Duration::from_millis(750);

/// Interval at which the records are written while no key changes.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);

/// Pause after a failed task.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// How long the removals on an old disk are kept after it was loaded, so that they reach the other members.
const EXPIRY_HOLD: Duration = Duration::from_secs(600);

/// The kind of store that a node reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Primary {
    /// The gossip store.
    Gossip,
    /// Any other store.
    Central,
}

/// The state that all scopes on a disk share.
#[derive(Debug)]
pub struct Disk {
    /// The current identity of this node. Its labels can change.
    pub owner: Owner,
    /// The primary store, once it is known.
    pub primary: Option<Primary>,
    node: u32,
    last_id: u64,
    /// The records on the disk, once it is open.
    records: Option<BTreeMap<Scope, Record>>,
    running: Option<Running>,
    waiters: Vec<Waiter>,
    /// When to look for changes, or to retry.
    pub(super) next_check: Instant,
    next_idle_write: Instant,
    hold_until: Option<Instant>,
    failure: Option<String>,
    set_aside: Vec<String>,
    replaced: Vec<String>,
}

/// The task that awaits its outcome.
#[derive(Debug)]
struct Running {
    since: Instant,
    work: Work,
}

#[derive(Debug)]
enum Work {
    Open,
    Read(Scope),
    Write { records: Vec<Record>, waiters: Vec<Waiter> },
}

impl Disk {
    /// Creates the state of a disk that is not open yet. `node` is the number that this node announces, and `seed` is
    /// random.
    #[must_use]
    pub const fn new(now: Now, owner: Owner, node: u32, seed: u64) -> Self {
        Self {
            owner,
            primary: None,
            node,
            last_id: seed,
            records: None,
            running: None,
            waiters: Vec::new(),
            next_check: now.mono,
            next_idle_write: now.mono,
            hold_until: None,
            failure: None,
            set_aside: Vec::new(),
            replaced: Vec::new(),
        }
    }

    /// Makes a new replica wait for its copy on this disk.
    pub(super) fn attach(&self, replica: &mut Replica) {
        replica.saved.phase = Phase::Unopened;
        replica.saved.is_unreadable = self.records.is_none() && self.failure.is_some();
    }

    /// Clears the findings that an operator has seen.
    pub(super) fn acknowledge(&mut self) {
        self.set_aside.clear();
        self.replaced.clear();
    }

    const fn new_id(&mut self) -> u64 {
        self.last_id = self.last_id.wrapping_add(1);
        self.last_id
    }

    /// Stops the expiry of removals for a while, if some have left the window since the record was written.
    fn hold_expiry_for(&mut self, now: Now, config: &GossipConfig, record: &Record) {
        if record.has_keys && record.time.saturating_add(config.batch_secs()) < now.unix_secs() {
            self.hold_until = Some(now.mono + EXPIRY_HOLD.min(config.removal_window));
        }
    }

    fn next_task(&mut self, now: Now, store: &GossipStore, replicas: &mut Replicas) -> Option<(Work, Task)> {
        let is_due = self.next_check <= now.mono;
        if is_due {
            self.next_check = now.mono + WRITE_INTERVAL;
        }
        if self.running.is_some() {
            return None;
        }
        if self.records.is_none() {
            return is_due.then_some((Work::Open, Task::Open));
        }

        let has_changes = || self.next_idle_write <= now.mono || store.journal(|journal| !journal.changed.is_empty());
        let is_awaited = !self.waiters.is_empty() && self.failure.is_none();
        let should_write = is_awaited || (is_due && has_changes());

        let read = replicas.values().find_map(|replica| match &replica.saved.phase {
            Phase::Loading(loading) if is_due || !replica.saved.is_unreadable => {
                let keys = Selection { scope: replica.scope.clone(), codecs: store.codecs.clone() };
                Some((Work::Read(replica.scope.clone()), Task::Read { keys, after: loading.after.clone() }))
            }
            _ => None,
        });

        // A disk that is full can still be read.
        let loads_first = self.failure.is_some() && read.is_some();
        if should_write && !loads_first {
            return self.next_write(now, store, replicas).or(read);
        }
        read
    }

    fn next_write(&mut self, now: Now, store: &GossipStore, replicas: &mut Replicas) -> Option<(Work, Task)> {
        let mut batch = Batch::default();
        for replica in replicas.values_mut().filter(|replica| replica.saved.phase == Phase::Writing) {
            batch.replaced.extend(replica.saved.replaced.clone());
            batch.records.push(replica.record(now, store, self));
        }

        let is_writable = |key: &str| {
            let replica = Scope::of_key(&store.codecs, key).and_then(|scope| replicas.get(&scope));
            replica.is_some_and(|replica| replica.saved.phase == Phase::Writing)
        };
        // A caller whose key is still loading gets no response, and asks again.
        let mut waiters = std::mem::take(&mut self.waiters);
        waiters.retain(|waiter| waiter.key.as_deref().is_none_or(is_writable));
        if batch.records.is_empty() && waiters.is_empty() {
            return None;
        }

        batch.rows = store.take_rows(is_writable);
        self.next_idle_write = now.mono + IDLE_INTERVAL;
        Some((Work::Write { records: batch.records.clone(), waiters }, Task::Write(batch)))
    }

    fn failed(&mut self, now: Now, store: &GossipStore, reason: String) {
        store.journal(|journal| journal.end_write(false));
        self.failure = Some(reason);
        self.next_check = now.mono + RETRY_INTERVAL;
        self.next_idle_write = now.mono;
        self.waiters.clear();
    }
}

type Replicas = BTreeMap<Scope, Replica>;

impl Transfers {
    /// Gives the node a disk. Call this before any other input.
    pub fn attach_disk(&mut self, now: Now, store: &GossipStore, disk: Disk) {
        store.journal(|journal| journal.advance(now));
        self.replicas.values_mut().for_each(|replica| disk.attach(replica));
        self.disk = Some(disk);
    }

    /// Returns the node's disk, to update its public fields.
    pub const fn disk_mut(&mut self) -> Option<&mut Disk> {
        self.disk.as_mut()
    }

    /// Returns the next task, unless one is running.
    pub fn poll_disk(&mut self, now: Now, store: &GossipStore) -> Option<Task> {
        let disk = self.disk.as_mut()?;
        let (work, task) = disk.next_task(now, store, &mut self.replicas)?;
        disk.running = Some(Running { since: now.mono, work });
        Some(task)
    }

    /// Handles the outcome of the running task.
    pub fn disk_completed(&mut self, now: Now, store: &mut GossipStore, outcome: Outcome) {
        let Some(disk) = &mut self.disk else { return };
        let Some(Running { work, .. }) = disk.running.take() else { return };

        let has_failed = matches!(outcome, Outcome::Failed(_));
        let is_write = matches!(work, Work::Write { .. });
        self.has_input |= !matches!(outcome, Outcome::Written) || disk.failure.is_some();
        if !is_write {
            self.replicas.values_mut().for_each(|replica| replica.saved.is_unreadable = has_failed);
        }

        match (work, outcome) {
            (_, Outcome::Failed(reason)) => disk.failed(now, store, reason),
            (_, Outcome::Lost(text)) => {
                disk.set_aside = vec![text];
                disk.records = Some(BTreeMap::new());
                self.replicas.values_mut().for_each(|replica| replica.begin_new(now, store, disk));
            }
            (Work::Open, Outcome::Opened(records)) => {
                disk.failure = None;
                records.iter().for_each(|record| disk.hold_expiry_for(now, &store.config, record));
                disk.records = Some(records.into_iter().map(|record| (record.scope.clone(), record)).collect_map());
            }
            (Work::Read(scope), Outcome::Read(pairs)) => {
                if let Some(replica) = self.replicas.get_mut(&scope) {
                    replica.load(now, store, disk, pairs);
                }
            }
            (Work::Write { records, waiters }, Outcome::Written) => {
                disk.failure = None;
                store.journal(|journal| journal.end_write(true));
                for record in records {
                    if let Some(replica) = self.replicas.get_mut(&record.scope) {
                        replica.saved.replaced = None;
                    }
                    disk.records.get_or_insert_default().insert(record.scope.clone(), record);
                }
                waiters.into_iter().for_each(|waiter| waiter.confirm(now, store, &self.name));
            }
            _ => disk.failed(now, store, "the outcome does not match the task".to_owned()),
        }
    }
}
