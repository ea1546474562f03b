//! What a node remembers about its changes that raced with the changes of other nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use super::stored::OWN_CHANGE_LIFETIME;
use crate::kv::value::Value;

/// The number of keys with waiting removals up to which none expire.
const MIN_KEPT: usize = 1024;

/// See the [module](self).
#[derive(Default)]
pub(crate) struct Races {
    /// An entry ends when its key is purged.
    pub(crate) fates: BTreeMap<Arc<str>, Fate>,
    /// Removals of entries whose key was missing. A creation from before them may still arrive.
    pub(crate) waiting: BTreeMap<Arc<str>, Waiting>,
    /// The size of `waiting` after the last expiry.
    kept: usize,
}

/// What became of this node's changes to a key. The numbers are versions of the key.
#[derive(Clone, Copy, Default)]
pub(crate) struct Fate {
    /// The version in which changes were last repeated. Earlier acknowledgements are void.
    pub(crate) repeated: u64,
    /// An earlier delete has discarded changes up to this version.
    pub(crate) key_lost: u64,
    /// Earlier removals of entries have discarded some changes up to this version.
    pub(crate) entries_lost: u64,
    /// Whether this node's last operation on the key was discarded.
    pub(crate) is_latest_lost: bool,
}

pub(crate) struct Waiting {
    pub(crate) tombstones: Value,
    pub(crate) last: Instant,
}

impl Races {
    pub(crate) fn fate_mut(&mut self, key: &str) -> &mut Fate {
        self.fates.entry(key.into()).or_default()
    }

    /// Adds waiting removals, and returns the expired ones. Drop those after releasing the lock.
    pub(crate) fn wait(&mut self, key: &str, removals: Waiting) -> Vec<Waiting> {
        let now = removals.last;
        let mut dropped = Vec::from_iter(self.waiting.insert(key.into(), removals));
        if self.waiting.len() > MIN_KEPT.max(2 * self.kept) {
            for (key, waiting) in std::mem::take(&mut self.waiting) {
                match now.saturating_duration_since(waiting.last) <= OWN_CHANGE_LIFETIME {
                    true => _ = self.waiting.insert(key, waiting),
                    false => dropped.push(waiting),
                }
            }
            self.kept = self.waiting.len();
        }
        dropped
    }
}
