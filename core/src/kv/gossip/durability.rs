//! Keeps the application's values on a disk, and confirms writes once they are there.
//!
//! The disk is one more copy to catch up from. For each scope, a starting node first reaches a verdict on that copy,
//! and then merges or replaces it. Only then does it write the scope's keys, because a write replaces a whole key.
//!
//! A batch holds all changed keys together with the records of their scopes, so a record never claims more than the
//! disk has. Confirmations that arrive during a write share the next batch.
//!
//! This folder also has the rules for rosters and doubts, which apply without a disk too. Start at `local_copy`. The
//! folder sends nothing: [`transfer`](super::transfer) supplies the peers' summaries and the results of rounds.

pub(super) mod confirm;
mod findings;
pub mod inventory;
pub(super) mod lineage;
pub(super) mod local_copy;
#[cfg(test)]
mod model;
pub(super) mod peer_copy;
pub(super) mod record;
pub(super) mod report;
pub(super) mod roster;
pub(super) mod rows;
pub(super) mod saved;
mod schedule;
pub(super) mod status;
mod suspicion;
mod task;
pub(super) mod verdict;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use self::confirm::Waiter;
pub use self::findings::DoubtProblem;
use self::lineage::Lineage;
pub use self::record::{Owner, Record};
pub use self::roster::Holder;
use self::saved::{Phase, Saved};
pub use self::status::DiskStatus;
pub use self::suspicion::Unsaved;
pub use self::task::{Batch, Outcome, Replaced, Row, Selection, Task};
use super::state::doubts::Doubt;
pub use super::state::doubts::DoubtRecord;
use super::{GossipConfig, GossipStore};
use crate::backoff::Backoff;
use crate::clock::Now;
use crate::kv::codec::Scope;
use crate::wire::{NodeName, node_checksum};

/// Pause after a failed task. It doubles with each further one, because a retry reads the whole file.
const FIRST_RETRY: Duration = Duration::from_secs(2);

const LONGEST_RETRY: Duration = Duration::from_secs(30);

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
    /// The fingerprints of the node's current gossip keys.
    pub gossip_keys: Vec<u64>,
    /// Whether the node is not ready for lack of seeds.
    pub awaits_seeds: bool,
    /// The path of the file, for messages.
    pub file: String,
    pub(super) node: u32,
    last_id: u64,
    /// The records on the disk, once it is open.
    pub(super) records: Option<BTreeMap<Scope, Record>>,
    pub(super) running: Option<Running>,
    pub(super) waiters: Vec<Waiter>,
    /// When to look for changes, or to retry.
    pub(super) next_check: Instant,
    pub(super) next_idle_write: Instant,
    hold_until: Instant,
    pub(super) failure: Option<String>,
    /// The number of tasks that have failed in a row.
    failures: u32,
    /// When a failed disk next looks for changes that it must leave a trace of.
    pub(super) next_trace: Instant,
    /// The store's mark at the last trace.
    pub(super) traced: u64,
    /// The previous process's trace of unsaved changes.
    pub(super) unsaved: Option<Unsaved>,
    /// The doubts about the whole file that wait until the primary is known.
    suspected: Vec<Doubt>,
    replaced: Vec<String>,
}

/// The task that awaits its outcome.
#[derive(Debug)]
pub(super) struct Running {
    pub(super) since: Instant,
    pub(super) work: Work,
}

#[derive(Debug)]
pub(super) enum Work {
    Open,
    Read(Scope),
    Write { records: Vec<Record>, waiters: Vec<Waiter> },
    Trace { mark: u64 },
}

impl Disk {
    /// Creates the state of a disk that is not open yet. `node` is the number that this node announces, and `seed` is
    /// random.
    #[must_use]
    pub const fn new(now: Now, owner: Owner, node: u32, seed: u64) -> Self {
        Self {
            owner,
            primary: None,
            gossip_keys: Vec::new(),
            awaits_seeds: false,
            file: String::new(),
            node,
            last_id: seed,
            records: None,
            running: None,
            waiters: Vec::new(),
            next_check: now.mono,
            next_idle_write: now.mono,
            hold_until: now.mono,
            failure: None,
            failures: 0,
            next_trace: now.mono,
            traced: 0,
            unsaved: None,
            suspected: Vec::new(),
            replaced: Vec::new(),
        }
    }

    /// Makes a new replica wait for its copy on this disk.
    pub(super) fn attach(&self, saved: &mut Saved) {
        saved.phase = Phase::Unopened;
        saved.is_unreadable = self.records.is_none() && self.failure.is_some();
    }

    /// Clears the notices that an operator has seen.
    pub(super) fn acknowledge(&mut self) {
        self.replaced.clear();
    }

    pub(super) const fn new_id(&mut self) -> u64 {
        self.last_id = self.last_id.wrapping_add(1);
        self.last_id
    }

    /// Stops the expiry of removals for a while, if some have left the window since the record was written. Otherwise
    /// continues the hold that was in force at that time, whether for this disk or for a peer's.
    pub(super) fn hold_expiry_for(&mut self, now: Now, config: &GossipConfig, record: &Record) {
        let is_old = record.has_keys && record.time.saturating_add(config.batch_secs()) < now.unix_secs();
        let hold = if is_old { EXPIRY_HOLD } else { EXPIRY_HOLD.min(interrupted_hold(config, record)) };
        self.hold_until = self.hold_until.max(now.mono + hold.min(config.removal_window));
    }

    pub(super) fn remaining_hold(&self, now: Now) -> Duration {
        self.hold_until.saturating_duration_since(now.mono)
    }

    pub(super) fn next_deadline(&self) -> Instant {
        if self.failure.is_some() { self.next_check.min(self.next_trace) } else { self.next_check }
    }

    /// Makes the next write due, even if no key has changed. A failed disk keeps its backoff.
    pub(super) fn write_soon(&mut self, now: Now) {
        if self.failure.is_none() {
            self.next_check = now.mono;
            self.next_idle_write = now.mono;
        }
    }

    pub(super) fn succeeded(&mut self) {
        self.failure = None;
        self.failures = 0;
    }

    pub(super) fn failed(&mut self, now: Now, store: &GossipStore, reason: String) {
        store.contents.journal(|journal| journal.end_write(false));
        self.failure = Some(reason);
        self.failures = self.failures.saturating_add(1);
        self.next_check = now.mono + Backoff::new(FIRST_RETRY, LONGEST_RETRY).delay_after(self.failures);
        self.next_idle_write = now.mono;
        self.waiters.clear();
    }
}

/// Returns the checksum of the id of this node, as [`Peer::node`](super::Peer::node) does for a peer.
pub(super) fn own_node(name: &NodeName, disk: Option<&Disk>) -> u32 {
    disk.map_or_else(|| node_checksum(name.as_str()), |disk| disk.node)
}

/// Returns what remained of the longest hold on expiry when `record` was written.
fn interrupted_hold(config: &GossipConfig, record: &Record) -> Duration {
    let ends = hold_ends(config, &record.lineage, &record.owner.node, record.time);
    let of_peers = ends.saturating_sub(record.time).try_into().unwrap_or(0);
    Duration::from_secs(record.hold_secs.max(of_peers))
}

/// Returns the Unix time at which the holds for the old disks of other nodes end, as far as `lineage` shows at `time`.
///
/// The loads of `node` itself do not count, because those of a node without peers always look old.
pub(super) fn hold_ends(config: &GossipConfig, lineage: &Lineage, node: &str, time: i64) -> i64 {
    let latest = time.saturating_add_unsigned(config.max_clock_skew.as_secs());
    let of_peers = lineage.loads.iter().filter(|load| load.node != node && load.at <= latest);
    let old_loads = of_peers.filter(|load| load.contact.saturating_add(config.batch_secs()) < load.at);
    let hold = EXPIRY_HOLD.min(config.removal_window);
    old_loads.map(|load| load.at.saturating_add_unsigned(hold.as_secs())).max().unwrap_or(0)
}
