//! Runs the disk's tasks for all scopes, and takes requests to confirm a key.
//!
//! After [`Transfers::step`], run the task from [`Transfers::poll_disk`] and pass its outcome to
//! [`Transfers::disk_completed`].

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::Transfers;
use super::replica::Replica;
use crate::clock::Now;
use crate::cold::CollectMap as _;
use crate::kv::codec::Scope;
use crate::kv::gossip::durability::confirm::Waiter;
use crate::kv::gossip::durability::saved::Phase;
use crate::kv::gossip::durability::{Batch, Disk, DiskStatus, Outcome, Running, Selection, Task, Work, hold_ends};
use crate::kv::gossip::state::legacy_roster::LegacyRoster;
use crate::kv::gossip::{Contents, GossipStore};
use crate::kv::pair::read_state;
use crate::wire::NodeName;

/// Interval at which changes are written if nobody waits for them.
const WRITE_INTERVAL: Duration = Duration::from_millis(750);

/// Interval at which the records are written while no key changes.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);

/// Interval at which a failed disk renews the trace of its unsaved changes.
const TRACE_INTERVAL: Duration = Duration::from_millis(500);

/// Maximum number of requests that wait for the next write.
const MAX_WAITERS: usize = 16_384;

type Replicas = BTreeMap<Scope, Replica>;

impl Transfers {
    /// Gives the node a disk. Call this before any other input.
    pub fn attach_disk(&mut self, now: Now, store: &GossipStore, disk: Disk) {
        store.contents.journal(|journal| journal.advance(now));
        self.replicas.values_mut().for_each(|replica| disk.attach(&mut replica.saved));
        self.disk = Some(disk);
    }

    /// Returns the node's disk, to update its public fields.
    pub const fn disk_mut(&mut self) -> Option<&mut Disk> {
        self.disk.as_mut()
    }

    /// Returns the next task, unless one is running.
    pub fn poll_disk(&mut self, now: Now, store: &GossipStore) -> Option<Task> {
        let disk = self.disk.as_mut()?;
        let (work, task) = disk.next_task(now, store, &mut self.replicas).or_else(|| disk.next_trace(now, store))?;
        disk.running = Some(Running { since: now.mono, work });
        Some(task)
    }

    /// Handles the outcome of the running task.
    pub fn disk_completed(&mut self, now: Now, store: &mut GossipStore, outcome: Outcome) {
        let Some(disk) = &mut self.disk else { return };
        let Some(Running { work, .. }) = disk.running.take() else { return };

        let has_failed = matches!(outcome, Outcome::Failed(_));
        if let Work::Trace { mark } = work {
            if !has_failed {
                disk.traced = mark;
            }
            return;
        }
        let is_write = matches!(work, Work::Write { .. });
        self.has_input |= !matches!(outcome, Outcome::Written) || disk.failure.is_some();
        if !is_write {
            self.replicas.values_mut().for_each(|replica| replica.saved.is_unreadable = has_failed);
        }

        match (work, outcome) {
            (_, Outcome::Failed(reason)) => disk.failed(now, store, reason),
            (_, Outcome::Lost(text)) => {
                let is_loaded = |scope| self.replicas.get(scope).is_some_and(|replica| !replica.saved.is_pending());
                let is_in_memory = disk
                    .records
                    .as_ref()
                    .is_some_and(|records| records.values().all(|record| !record.has_keys || is_loaded(&record.scope)));
                disk.found_damage(now, &text, is_in_memory);
                disk.records = Some(BTreeMap::new());
                self.replicas.values_mut().for_each(|replica| replica.begin_new(now, store, disk));
            }
            (Work::Open, Outcome::Opened(records)) => {
                disk.succeeded();
                // A release without rosters has used the disk, so the one in the file of doubts is out of date.
                if !records.is_empty() && records.iter().all(|record| record.run == 0) {
                    store.contents.lock().doubts.record.roster = LegacyRoster::default();
                }
                for record in &records {
                    disk.hold_expiry_for(now, &store.config, record);
                    store.contents.merge_doubts(&record.doubts);
                }
                disk.records = Some(records.into_iter().map(|record| (record.scope.clone(), record)).collect_map());
            }
            (Work::Read(scope), Outcome::Read(pairs)) => {
                if let Some(replica) = self.replicas.get_mut(&scope) {
                    replica.load(now, store, disk, pairs);
                }
            }
            (Work::Write { records, waiters }, Outcome::Written) => {
                disk.succeeded();
                store.contents.journal(|journal| journal.end_write(true));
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

    /// Requests an `Output::Kept` with this id once `key`, or else every key, is on the disk. A leaving node does not
    /// wait for the scopes that it has not loaded.
    pub fn save(&mut self, now: Now, store: &GossipStore, key: Option<String>, id: u64) {
        self.add_waiter(now, store, Waiter::new(store, key, None, id));
    }

    /// Handles a peer's [`CompactMessage::Save`].
    pub(crate) fn save_for_peer(&mut self, now: Now, store: &mut GossipStore, peer: NodeName, id: u64, pairs: Bytes) {
        let Some(pair) = read_state(pairs, 1).extended().next() else { return };
        let key = pair.as_ref().ok().map(|pair| pair.key.clone());
        // Cache the local encoding, which the disk needs anyway. If the broadcast has already brought the change, the
        // merge then finds equal bytes and need not decode the peer's copy.
        if let Some(key) = &key {
            store.contents.encoded_slot(key);
        }
        // A disk that is being passed on must not become the only one with a change.
        if store.merge_acked_pair(now, pair, &peer, Some(self.name.clone())) && !self.review.is_passing_on {
            self.add_waiter(now, store, Waiter::new(store, key, Some(peer), id));
        }
    }

    fn add_waiter(&mut self, now: Now, store: &GossipStore, waiter: Waiter) {
        let Some(disk) = self.disk.as_mut().filter(|disk| disk.waiters.len() < MAX_WAITERS) else { return };
        match &waiter.key {
            Some(key) => {
                let replica = Scope::shared_by(&store.codecs, key).and_then(|scope| self.replicas.get_mut(&*scope));
                let Some(replica) = replica.filter(|replica| !replica.saved.is_pending()) else { return };
                // The disk now answers for this change, even if the node is leaving or has not flipped yet.
                replica.saved.record.was_primary = true;
                if !self.review.is_passing_on {
                    store.contents.journal(|journal| journal.advance(now));
                }
            }
            None if !self.leaving && self.replicas.values().any(|replica| replica.saved.is_pending()) => return,
            None => {}
        }
        disk.waiters.push(waiter);
    }

    /// Makes the store keep the removals on the old disks that peers have loaded. This needs no disk.
    pub(super) fn follow_loads(&self, now: Now, store: &GossipStore) {
        let node = self.disk.as_ref().map_or(self.name.as_str(), |disk| &disk.owner.node);
        let lineages = self.replicas.values().map(|replica| &replica.exchange.lineage);
        let ends = lineages.map(|lineage| hold_ends(&store.config, lineage, node, now.unix_secs())).max();
        store.contents.lock().fleet.hold_ends = ends.unwrap_or(0);
    }

    /// Returns the current findings about disks. A node without a disk may report those of its peers.
    #[must_use]
    pub fn disk_status(&self, now: Now, contents: &Contents) -> DiskStatus {
        let mut status = self.disk.as_ref().map(|disk| disk.status(now)).unwrap_or_default();
        status.doubts = contents.doubt_problems();
        if contents.has_values() {
            status.export_blocked = self.export_blocked(now, contents);
            status.unchecked = self.disk.as_ref().and_then(|_| self.shortfall());
        }
        for replica in self.replicas.values() {
            if replica.saved.is_unchecked && replica.roster().is_none_or(|roster| !roster.has_met) {
                status.unchecked.get_or_insert_with(|| "it has met none of its earlier peers".to_owned());
            }
            status.holds_expiry |= replica.saved.is_pending() && !replica.saved.is_unreadable;
        }
        status
    }
}

impl Disk {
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

        let has_changes =
            || self.next_idle_write <= now.mono || store.contents.journal(|journal| !journal.changed.is_empty());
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

    fn next_trace(&mut self, now: Now, store: &GossipStore) -> Option<(Work, Task)> {
        if self.failure.is_none() || now.mono < self.next_trace {
            return None;
        }
        self.next_trace = now.mono + TRACE_INTERVAL;
        let mark = store.contents.journal(|journal| (!journal.changed.is_empty()).then_some(journal.mark))?;
        (self.running.is_none() && mark != self.traced).then_some((Work::Trace { mark }, Task::Trace))
    }

    fn next_write(&mut self, now: Now, store: &GossipStore, replicas: &mut Replicas) -> Option<(Work, Task)> {
        let mut batch = Batch::default();
        for replica in replicas.values_mut().filter(|replica| replica.saved.phase == Phase::Writing) {
            batch.replaced.extend(replica.saved.replaced.clone());
            batch.records.push(replica.record(now, store, self));
        }

        let is_writable = |key: &str| {
            let replica = Scope::shared_by(&store.codecs, key).and_then(|scope| replicas.get(&*scope));
            replica.is_some_and(|replica| replica.saved.phase == Phase::Writing)
        };
        // A caller whose key is still loading, or was just deleted, gets no response, and asks again.
        let mut waiters = std::mem::take(&mut self.waiters);
        waiters.retain(|waiter| waiter.key.as_deref().is_none_or(is_writable) && !waiter.is_overtaken(store));
        if batch.records.is_empty() && waiters.is_empty() {
            return None;
        }

        batch.rows = store.contents.take_rows(is_writable);
        self.next_idle_write = now.mono + IDLE_INTERVAL;
        Some((Work::Write { records: batch.records.clone(), waiters }, Task::Write(batch)))
    }
}
