//! What a node remembers about its changes that raced with the changes of other nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

/// See the [module](self).
#[derive(Default)]
pub(crate) struct Races {
    /// An entry ends when its key is purged.
    pub(crate) fates: BTreeMap<Arc<str>, Fate>,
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

impl Races {
    pub(crate) fn fate_mut(&mut self, key: &str) -> &mut Fate {
        self.fates.entry(key.into()).or_default()
    }
}
