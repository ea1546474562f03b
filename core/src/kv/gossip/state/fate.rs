//! What a node remembers about its changes that raced with the changes of other nodes.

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
