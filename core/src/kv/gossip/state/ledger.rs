//! An index of the old removals by age, and a record of those that were dropped early.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::slot::Slot;
use crate::clock::Now;
use crate::kv::gossip::Contents;

/// Maximum number of keys whose shortened window is reported.
const MAX_REPORTED: usize = 8;

/// See the [module](self). Times are Unix seconds.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// The keys with old tombstones, by the time of their oldest.
    pub(crate) tombstones: BTreeSet<(i64, Arc<str>)>,
    /// The encoded size of all old tombstones.
    pub(crate) bytes: usize,
    /// The deleted keys without content, by the time of the delete.
    pub(crate) deletes: BTreeSet<(i64, Arc<str>)>,
    /// Deletes before this time may have been dropped.
    pub(crate) delete_horizon: i64,
    /// The latest time of a delete or a horizon that was loaded from the disk.
    pub(crate) latest_loaded: i64,
    /// The latest horizon of any key.
    pub(crate) entry_horizon: i64,
    /// The latest early drops, oldest first.
    pub(crate) early_drops: VecDeque<EarlyDrop>,
}

/// Removals that were dropped before they left the window.
#[derive(Debug)]
pub(crate) struct EarlyDrop {
    key: Arc<str>,
    deleted: bool,
    pub(crate) horizon: i64,
    /// When the horizon leaves the window.
    until: i64,
}

/// A window that is shorter than the configured one.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShortWindow {
    /// The key whose removals were dropped.
    pub key: Arc<str>,
    /// Whether the key itself was deleted. The window then applies to all deleted keys.
    pub deleted: bool,
    /// The window that remains.
    pub remaining: Duration,
}

impl Ledger {
    pub(crate) fn add(&mut self, key: &Arc<str>, slot: &Slot) {
        self.entry_horizon = self.entry_horizon.max(slot.horizon());
        if let Some(cost) = slot.retained_cost() {
            self.tombstones.insert((cost.oldest, key.clone()));
            self.bytes += cost.bytes;
        }
        if slot.is_old_delete() {
            self.deletes.insert((slot.liveness().secs(), key.clone()));
        }
    }

    pub(crate) fn remove(&mut self, key: &Arc<str>, slot: &Slot) {
        if let Some(cost) = slot.retained_cost() {
            self.tombstones.remove(&(cost.oldest, key.clone()));
            self.bytes = self.bytes.saturating_sub(cost.bytes);
        }
        if slot.is_old_delete() {
            self.deletes.remove(&(slot.liveness().secs(), key.clone()));
        }
    }

    /// Records that removals of a key before `horizon` were dropped, and would have left the window at `until`.
    pub(crate) fn record_drop(&mut self, key: &str, deleted: bool, horizon: i64, until: i64) {
        let drops = &mut self.early_drops;
        drops.retain(|earlier| if deleted { !earlier.deleted } else { earlier.deleted || *earlier.key != *key });
        if drops.len() == MAX_REPORTED {
            drops.pop_front();
        }
        drops.push_back(EarlyDrop { key: key.into(), deleted, horizon, until });
    }
}

impl Contents {
    /// Returns the keys whose removal window was shortened most recently, and is still short.
    #[must_use]
    pub fn short_windows(&self, now: Now) -> Vec<ShortWindow> {
        let window = |early: &EarlyDrop| ShortWindow {
            key: early.key.clone(),
            deleted: early.deleted,
            remaining: Duration::from_secs((now.unix_secs() - early.horizon).try_into().unwrap_or(0)),
        };
        self.lock().ledger.early_drops.iter().filter(|early| early.until > now.unix_secs()).map(window).collect()
    }
}
