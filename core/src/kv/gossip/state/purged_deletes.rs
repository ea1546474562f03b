//! The latest deletes that a process has purged. They are neither sent nor saved.
//!
//! A key that is created after one of them can take it as its [cutoff](Liveness::cutoff). Otherwise an outdated copy
//! would be merged into the new key, where a writer's old total in a counter would hide its new increments. Writers end
//! with their process, so this record need not last longer.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::liveness::Liveness;

/// The number of deletes that are always remembered. Up to twice as many may be.
const MIN_KEPT: usize = 10_000;

/// See the [module](self).
#[derive(Default)]
pub(crate) struct PurgedDeletes {
    newer: BTreeMap<Arc<str>, Liveness>,
    older: BTreeMap<Arc<str>, Liveness>,
}

impl PurgedDeletes {
    pub(crate) fn insert(&mut self, key: Arc<str>, delete: Liveness) {
        if self.newer.len() == MIN_KEPT {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(key, delete);
    }

    pub(crate) fn get(&self, key: &str) -> Option<Liveness> {
        self.newer.get(key).or_else(|| self.older.get(key)).copied()
    }
}
