//! The methods through which the caller runs the disk's tasks and requests confirmations.
//!
//! After [`Transfers::step`], run the task from [`Transfers::poll_disk`] and pass its outcome to
//! [`Transfers::disk_completed`].

use bytes::Bytes;
use prost::Message as _;

use super::Transfers;
use crate::clock::Now;
use crate::kv::codec::Scope;
use crate::kv::gossip::durability::confirm::Waiter;
use crate::kv::gossip::durability::local_copy::LocalCopy;
use crate::kv::gossip::durability::local_copy::disk::Cluster;
use crate::kv::gossip::durability::{Disk, DiskStatus, Outcome, Running, Task, Work, hold_ends};
use crate::kv::gossip::repair::outline::message::{Outline, Save, Step};
use crate::kv::gossip::{Contents, GossipStore, Output};
use crate::kv::pair::read_state;
use crate::wire::NodeName;
use crate::wire::compact::Outbound;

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

    /// Handles a peer's [`Save`](crate::wire::compact::CompactMessage::Save) message.
    pub(super) fn save_whole_key(&mut self, now: Now, store: &mut GossipStore, peer: NodeName, id: u64, pairs: Bytes) {
        // Cache the local encoding, which the disk needs anyway. If the broadcast has already brought the change, the
        // merge then finds equal bytes and need not decode the peer's copy.
        if let Some(Ok(pair)) = read_state(pairs.clone(), 1).next() {
            store.contents.encoded_slot(&pair.key);
        }
        self.save_pair(now, store, peer, id, pairs);
    }

    /// Handles a step in the confirmation of a map, as the writer or as its peer. Returns `false` for any other step.
    pub(super) fn continue_save(&mut self, now: Now, store: &mut GossipStore, peer: NodeName, step: Bytes) -> bool {
        let Ok(Step { outline, wanted, save: Some(save) }) = Step::decode(step) else { return false };
        let response = match (outline, wanted) {
            (Some(outline), _) => self.compare_for_save(now, store, &peer, outline, save),
            (None, Some(wanted)) => store.next_save_request(now, self.name.clone(), &wanted, save),
            (None, None) => {
                // After a restart, this node may lack the entries that the writer has left out.
                if save.process == self.started {
                    self.save_pair(now, store, peer, save.id, save.pairs);
                }
                return true;
            }
        };
        let output = response.map(|bytes| Output::Send(Outbound::ToMember { to: peer, bytes }));
        store.contents.lock().outputs.extend(output);
        true
    }

    /// Returns the request for the writer's entries that this node lacks. If there are none, waits for the disk.
    fn compare_for_save(
        &mut self,
        now: Now,
        store: &mut GossipStore,
        writer: &NodeName,
        outline: Outline,
        save: Save,
    ) -> Option<Bytes> {
        if !store.accepts_outline(now, &outline) {
            return None;
        }
        let wanted = store.outliner().compare(now.mono, &outline).wanted;
        if wanted.is_nothing() {
            self.add_peer_waiter(now, store, outline.key, writer.clone(), save.id);
            return None;
        }
        let save = Save { process: self.started, ..save };
        Some(Step { outline: None, wanted: Some(wanted), save: Some(save) }.message(self.name.clone()))
    }

    fn save_pair(&mut self, now: Now, store: &mut GossipStore, peer: NodeName, id: u64, pairs: Bytes) {
        let Some(pair) = read_state(pairs, 1).extended().next() else { return };
        let key = pair.as_ref().ok().map(|pair| pair.key.clone());
        if store.merge_acked_pair(now, pair, &peer, Some(self.name.clone()))
            && let Some(key) = key
        {
            self.add_peer_waiter(now, store, key, peer, id);
        }
    }

    fn add_peer_waiter(&mut self, now: Now, store: &GossipStore, key: String, peer: NodeName, id: u64) {
        // A disk that is being passed on must not become the only one with a change.
        if !self.review.is_passing_on {
            self.add_waiter(now, store, Waiter::new(store, Some(key), Some(peer), id));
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

    /// Returns what the verdicts on the disk need to know about the cluster.
    pub(super) fn cluster(&self, store: &GossipStore) -> Cluster {
        let Some(disk) = self.disk.as_ref().filter(|_| self.copies().any(|copy| copy.saved.is_pending())) else {
            return Cluster::default();
        };
        let mut of_peers = self.replicas.values().flat_map(|replica| replica.copies.values());
        // Values can arrive from a disk that was just loaded, ahead of the summary that shows its gossip keys.
        let has_own = store.contents.has_values() && of_peers.clone().all(|copy| copy.report.unloaded.is_none());
        let used = self.copies().flat_map(|copy| &copy.lineage.gossip_keys);
        Cluster {
            has_values: has_own || of_peers.any(|copy| copy.summary.keys > 0),
            gossip_keys: used.chain(&disk.gossip_keys).copied().collect(),
        }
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
        let is_loaded = self.copies().all(|copy| !copy.saved.is_pending());
        status.is_last_disk = is_loaded && self.copies().filter_map(LocalCopy::was_only_disk).min() == Some(true);
        status
    }
}
