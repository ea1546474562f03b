//! Tracks the keys that a durable node has not written to its disk yet.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Origin;
use crate::clock::Now;
use crate::kv::codec::KeyCodec;

/// See the [module](self).
#[derive(Default)]
pub(crate) struct Journal {
    /// The keys that were changed or purged.
    pub(crate) changed: BTreeMap<Arc<str>, Arc<KeyCodec>>,
    /// The keys of the write in progress.
    pub(crate) writing: BTreeMap<Arc<str>, Arc<KeyCodec>>,
    /// Increases with every change that may exist only on this node. It follows the clock in microseconds, so that it
    /// does not repeat after a crash.
    pub(crate) mark: u64,
    /// Whether the node is leaving. The members that stay have the updates that it still receives.
    pub(crate) is_leaving: bool,
}

impl Journal {
    pub(crate) fn add(&mut self, key: &Arc<str>, codec: &Arc<KeyCodec>) {
        if codec.holds_values() {
            self.changed.insert(key.clone(), codec.clone());
        }
    }

    pub(crate) fn committed(&mut self, now: Now, codec: &KeyCodec, origin: Origin) {
        if codec.holds_values() && (origin == Origin::Local || !self.is_leaving) {
            self.advance(now);
        }
    }

    pub(crate) fn end_write(&mut self, has_succeeded: bool) {
        let keys = std::mem::take(&mut self.writing);
        if !has_succeeded {
            self.changed.extend(keys);
        }
    }

    pub(crate) fn advance(&mut self, now: Now) {
        self.mark = self.mark.saturating_add(1).max(now.unix.as_micros() as u64);
    }
}
