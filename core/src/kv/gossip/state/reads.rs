//! The keys as readers on other threads see them. They take only the lock of the [`Contents`], so they never wait for
//! an application's code.
//!
//! One operation can commit a key several times. For example, it applies a peer's delete, and then repeats this node's
//! later write. Readers see the version from before the operation until it has ended.

use std::sync::Arc;

use super::slot::Slot;
use super::{Contents, State};
use crate::kv::store::Entry;

/// The key of the latest operation. The operation has ended once another key is committed or the outputs are taken.
pub(crate) struct InProgress {
    key: Arc<str>,
    before: Option<Slot>,
}

impl State {
    /// Notes a commit that has `replaced` a version of `key`. Drop the result only after releasing the lock.
    pub(crate) fn hide_commit(&mut self, key: &Arc<str>, replaced: Option<&Slot>) -> Option<InProgress> {
        if self.in_progress.as_ref().is_some_and(|operation| operation.key == *key) {
            return None;
        }
        self.in_progress.replace(InProgress { key: key.clone(), before: replaced.cloned() })
    }

    #[inline]
    fn visible<'a>(&'a self, latest: &'a Slot) -> Option<&'a Slot> {
        match &self.in_progress {
            Some(operation) if operation.key == *latest.name() => operation.before.as_ref(),
            _ => Some(latest),
        }
    }
}

impl Contents {
    /// Returns a key's entry, or `None` if it is missing or deleted.
    #[must_use]
    #[inline]
    pub fn read(&self, key: &str) -> Option<Entry> {
        let state = self.0.lock();
        state.visible(state.entries.get(key)?)?.entry()
    }

    /// Iterates in order over the keys that now exist under a prefix, with their entries.
    pub fn read_under(&self, prefix: &str) -> impl Iterator<Item = (Arc<str>, Entry)> + use<> {
        let state = self.lock();
        let slots: Vec<Slot> = state.entries.under(prefix).filter_map(|slot| state.visible(slot)).cloned().collect();
        slots.into_iter().filter_map(|slot| Some((slot.name().clone(), slot.entry()?)))
    }
}
