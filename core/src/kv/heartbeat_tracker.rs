//! Support for sending the heartbeats of a value's entries in ten bytes each.

use std::sync::Arc;

use super::value::Value;
use crate::wire::compact::Beat;

/// Tracks a value whose entries each have one writer and a timestamp, such as a ring. Identifies each entry by a
/// [digest](crate::wire::compact): a hash of the key, the entry's name and all its fields except the timestamp.
///
/// Tombstones have no digest and are always sent in full.
pub trait HeartbeatTracker: Send + Sync {
    /// Updates the digests to match `value`. The cost is proportional to the writes since the last call.
    fn update(&mut self, value: &Value) -> DigestChanges;

    /// Returns the change as heartbeats, if it only advances the timestamps of known entries.
    fn beats(&self, change: &Value) -> Option<Vec<Beat>>;

    /// Converts heartbeats into a delta for `stored`. The delta has only the entries for which a heartbeat is newer
    /// than the stored timestamp.
    fn change(&self, stored: &Value, beats: &[(Arc<str>, i64)]) -> Option<Value>;

    /// Returns the digest and timestamp of every tracked entry of `value`.
    fn timestamps(&self, value: &Value) -> Vec<Beat>;

    /// Returns a value with only the named entries, including tombstones.
    fn part(&self, value: &Value, names: &[Arc<str>]) -> Option<Value>;

    /// Returns the names of the entries in `theirs` for which `value` has a newer version.
    fn newer(&self, value: &Value, theirs: &Value) -> Vec<Arc<str>>;

    /// Returns up to `count` entries whose heartbeats are most overdue, with their known timestamps. Skips entries that
    /// have been silent long enough to be dead.
    fn stalest(&self, value: &Value, now_unix_secs: i64, count: usize) -> Vec<Beat>;
}

/// The digests that changed in a value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DigestChanges {
    /// Obsolete digests, with their entry names.
    pub gone: Vec<(u64, Arc<str>)>,
    /// New digests, with their entry names.
    pub new: Vec<(u64, Arc<str>)>,
}
