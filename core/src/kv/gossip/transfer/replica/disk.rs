//! Gets the summaries and keys that the verdict on this node's disk needs.

use std::time::{Duration, Instant};

use bytes::Bytes;

use super::{MAX_ATTEMPTS, Needs, Replica, View};
use crate::clock::Now;
use crate::kv::gossip::GossipStore;
use crate::kv::gossip::durability::Disk;
use crate::kv::gossip::durability::local_copy::disk::{Cluster, DiskChange, DiskView};
use crate::kv::gossip::durability::report::Standing;
use crate::kv::gossip::durability::saved::Phase;
use crate::kv::gossip::durability::verdict::Wait;
use crate::kv::gossip::transfer::pass::{Direction, Pass, Position};

/// Age at which a summary is requested again while a node waits for a disk.
pub(super) const DISK_SUMMARY_LIFETIME: Duration = Duration::from_millis(150);

impl Replica {
    /// Returns the transfers that the verdict needs, or `None` if the replica does not wait for its disk.
    pub(super) fn await_disk(&mut self, view: View<'_>) -> Option<Needs> {
        match &self.local.saved.phase {
            Phase::Waiting(Wait::Pull(peer)) => {
                // Only a whole pass with this peer proves that its keys have arrived.
                self.resume = Position::default();
                let summary = self.copies.get(peer)?.summary;
                let pass = Pass::new(view.now.mono, view.store, peer.clone(), summary, Direction::Pull);
                Some(Needs { pass: Some(pass), ..Needs::default() })
            }
            Phase::Waiting(_) => {
                Some(Needs { summaries: self.outdated(view, DISK_SUMMARY_LIFETIME), ..Needs::default() })
            }
            _ => (self.local.standing == Standing::CatchingUp && self.local.saved.unloaded().is_some())
                .then(Needs::default),
        }
    }

    pub(crate) fn judge_disk(&mut self, view: View<'_>, cluster: &Cluster, disk: &mut Disk) {
        let disk_view = DiskView {
            now: view.now,
            store: view.store,
            copies: &self.copies,
            is_given_up: &|peer| view.failed_attempts(peer) >= MAX_ATTEMPTS,
            is_pulling: self.pass.is_some(),
            cluster,
        };
        let change = self.local.judge_disk(disk_view, disk);
        self.follow_disk(view.now.mono, change);
    }

    /// Merges pairs that were read from the disk.
    pub(crate) fn load(&mut self, now: Now, store: &mut GossipStore, disk: &mut Disk, pairs: Vec<(String, Bytes)>) {
        self.progress_at = now.mono;
        let change = self.local.load(now, store, disk, pairs);
        self.follow_disk(now.mono, change);
    }

    fn follow_disk(&mut self, now: Instant, change: Option<DiskChange>) {
        match change {
            Some(DiskChange::Loading) => self.progress_at = now,
            Some(DiskChange::Merged) => self.copies.clear(),
            None => {}
        }
    }
}
