//! A node's knowledge of the migration record.

use std::sync::Arc;

use super::record::Record;
use crate::clock::Now;
use crate::kv::{Mergeable as _, StoreName, Value};

/// This node's knowledge of the record. Part of the durable state.
#[derive(Clone, Debug, Default)]
pub(crate) struct RecordState {
    pub(crate) known: Arc<Record>,
    /// Whether this node has a reason to stop repair that no store has recorded yet.
    pub(crate) must_stop: bool,
    /// Whether the secondary lost all its data, and has not been found equal to the primary since.
    pub(crate) refills: bool,
    /// Whether the old store lost data or was not mirrored to after this node's flip, and has not been found equal to
    /// the primary since.
    pub(crate) old_store_fell_behind: bool,
    /// How often this node has found that a store lost data.
    pub(crate) losses: u64,
}

impl RecordState {
    /// Returns the number of flips and restores recorded so far.
    pub(crate) fn stops(&self) -> u64 {
        self.known.stops
    }

    /// Merges a record that was read from either store.
    pub(crate) fn learn(&mut self, record: &Value, now: Now) {
        if let Some(record) = record.downcast_ref() {
            let known = Arc::make_mut(&mut self.known);
            known.join(record, now);
            known.copied.clear();
        }
    }

    /// Returns whether some nodes report, and all of them read `store`. Of those that have left, only one with the
    /// latest report counts.
    pub(crate) fn shows_all_reading(&self, store: StoreName) -> bool {
        self.known.latest_primary() == Some(store) && self.known.all_read(store)
    }

    /// Returns whether the node `id` has reported that its mirror is off.
    pub(crate) fn is_unmirrored(&self, id: &str) -> bool {
        self.known.nodes.get(id).is_some_and(|report| report.is_unmirrored)
    }

    /// Returns whether the node `id` has a report in the record.
    pub(crate) fn has_report(&self, id: &str) -> bool {
        self.known.nodes.contains_key(id)
    }
}
