//! Tracks the keys that a durable node has not written to its disk yet.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use super::Origin;
use crate::clock::Now;
use crate::kv::codec::Route;

/// See the [module](self).
#[derive(Default)]
pub(crate) struct Journal {
    /// The keys that were changed or purged.
    pub(crate) changed: BTreeMap<Arc<str>, Arc<Route>>,
    /// The keys of the write in progress.
    pub(crate) writing: BTreeMap<Arc<str>, Arc<Route>>,
    /// Increases with every change that may exist only on this node. It follows the clock in microseconds, so that it
    /// does not repeat after a crash.
    pub(crate) mark: u64,
    /// Whether the node is leaving. The members that stay have the updates that it still receives.
    pub(crate) is_leaving: bool,
    /// The time of the oldest change in `changed`.
    changed_since: Option<Instant>,
    /// The time of the oldest change in `writing`.
    writing_since: Option<Instant>,
}

impl Journal {
    pub(crate) fn add(&mut self, key: &Arc<str>, route: &Arc<Route>) {
        if route.holds_values() {
            self.changed.insert(key.clone(), route.clone());
        }
    }

    pub(crate) fn committed(&mut self, now: Now, route: &Route, origin: Origin) {
        if !route.holds_values() {
            return;
        }
        if self.changed.is_empty() || self.changed_since.is_none() {
            self.changed_since = Some(now.mono);
        }
        if origin.is_local || !self.is_leaving {
            self.advance(now);
        }
    }

    pub(crate) fn unsynced_since(&self) -> Option<Instant> {
        self.writing_since.or(self.changed_since.filter(|_| !self.changed.is_empty()))
    }

    /// Moves the changed keys that `is_writable` accepts to `writing`.
    pub(crate) fn begin_write(&mut self, is_writable: impl Fn(&str) -> bool) {
        self.writing_since = self.unsynced_since();
        let changed = std::mem::take(&mut self.changed);
        (self.writing, self.changed) = changed.into_iter().partition(|(key, _)| is_writable(key));
        self.changed_since.take_if(|_| self.changed.is_empty());
    }

    pub(crate) fn end_write(&mut self, has_succeeded: bool) {
        let keys = std::mem::take(&mut self.writing);
        let since = self.writing_since.take();
        if !has_succeeded {
            self.changed_since = since.or(self.changed_since);
            self.changed.extend(keys);
        }
    }

    pub(crate) fn advance(&mut self, now: Now) {
        self.mark = self.mark.saturating_add(1).max(now.unix.as_micros() as u64);
    }
}
