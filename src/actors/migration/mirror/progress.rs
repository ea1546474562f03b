//! The progress of work that covers every key. Such work has no deadline, only a limit on the time without progress.

use std::pin::pin;
use std::time::Duration;

use annulus_core::migration::Progress;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::shared::MirrorShared;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The progress of a node's work on all keys. Each field is `None` unless that work is running.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MigrationProgress {
    /// The comparison of both stores.
    pub comparison: Option<Progress>,
    /// The copy into the secondary store.
    pub backfill: Option<Progress>,
    /// The copy into the primary store.
    pub restore: Option<Progress>,
    /// The measurement by [`Node::inventory`](crate::Node::inventory).
    pub inventory: Option<Progress>,
}

impl MigrationProgress {
    /// How long a requested comparison waits while none of the node's work advances.
    pub const STALL_LIMIT: Duration = Duration::from_secs(120);
}

/// The state of the running inventory.
#[derive(Default)]
pub(crate) struct InventoryState {
    /// Held during an inventory, so that concurrent callers do not multiply the load.
    pub(crate) turn: tokio::sync::Mutex<()>,
    /// Valid while `turn` is held.
    pub(crate) progress: Mutex<Option<Progress>>,
}

impl MirrorShared {
    pub(crate) fn all_progress(&self) -> MigrationProgress {
        let status = self.status.load();
        MigrationProgress {
            comparison: *self.progress.borrow(),
            backfill: status.backfill.running.then(|| Progress::new(status.backfill.done, status.backfill.keys)),
            restore: status.restore.as_ref().map(|restore| Progress::new(restore.joined, restore.keys)),
            inventory: self.inventory.progress.lock().filter(|_| self.inventory.turn.try_lock().is_err()),
        }
    }

    /// Waits for `work`, or returns `None` once it has stalled. All the node's work shares one request budget, so any
    /// progress counts.
    pub(crate) async fn unless_stalled<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        let mut last = self.all_progress();
        let mut idle = Duration::ZERO;

        while idle < MigrationProgress::STALL_LIMIT {
            if let Ok(result) = tokio::time::timeout(CHECK_INTERVAL, &mut work).await {
                return Some(result);
            }
            let current = self.all_progress();
            idle = if current == last { idle + CHECK_INTERVAL } else { Duration::ZERO };
            last = current;
        }
        None
    }
}
