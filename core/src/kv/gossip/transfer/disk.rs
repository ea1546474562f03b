//! The methods through which the caller runs the disk's tasks and requests confirmations.
//!
//! After [`Transfers::step`], run the task from [`Transfers::poll_disk`] and pass its outcome to
//! [`Transfers::disk_completed`].

use bytes::Bytes;

use super::Transfers;
use crate::clock::Now;
use crate::kv::codec::Scope;
use crate::kv::gossip::durability::confirm::Waiter;
use crate::kv::gossip::durability::{Disk, DiskStatus, Outcome, Running, Task, Work, hold_ends};
use crate::kv::gossip::{Contents, GossipStore};
use crate::kv::pair::read_state;
use crate::wire::NodeName;

/// Maximum number of requests that wait for the next write.
const MAX_WAITERS: usize = 16_384;

impl Transfers {
    /// Gives the node a disk. Call this before any other input.
    pub fn attach_disk(&mut self, now: Now, store: &GossipStore, disk: Disk) {
        store.contents.journal(|journal| journal.advance(now));
        self.replicas.values_mut().for_each(|replica| disk.attach(&mut replica.local.saved));
        self.disk = Some(disk);
    }

    /// Returns the node's disk, to update its public fields.
    pub const fn disk_mut(&mut self) -> Option<&mut Disk> {
        self.disk.as_mut()
    }

    /// Returns the next task, unless one is running.
    pub fn poll_disk(&mut self, now: Now, store: &GossipStore) -> Option<Task> {
        self.disk.as_mut()?.poll(now, store, &mut self.replicas)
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
            self.replicas.values_mut().for_each(|replica| replica.local.saved.is_unreadable = has_failed);
        }

        match (work, outcome) {
            (_, Outcome::Failed(reason)) => disk.failed(now, store, reason),
            (_, Outcome::Lost(text)) => disk.lost(now, store, &text, &mut self.replicas),
            (Work::Open, Outcome::Opened(records)) => disk.opened(now, store, records),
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
                        replica.local.saved.replaced = None;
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
                let Some(replica) = replica.filter(|replica| !replica.local.saved.is_pending()) else { return };
                // The disk now answers for this change, even if the node is leaving or has not flipped yet.
                replica.local.saved.record.was_primary = true;
                if !self.review.is_passing_on {
                    store.contents.journal(|journal| journal.advance(now));
                }
            }
            None if !self.leaving && self.replicas.values().any(|replica| replica.local.saved.is_pending()) => return,
            None => {}
        }
        disk.waiters.push(waiter);
    }

    /// Makes the store keep the removals on the old disks that peers have loaded. This needs no disk.
    pub(super) fn follow_loads(&self, now: Now, store: &GossipStore) {
        let node = self.disk.as_ref().map_or(self.name.as_str(), |disk| &disk.owner.node);
        let lineages = self.replicas.values().map(|replica| &replica.local.lineage);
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
        self.replicas.values().for_each(|replica| replica.local.describe_disk(&mut status));
        status
    }
}
