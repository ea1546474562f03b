//! Values whose entries say again and again that they are still there: what lets a store say so in ten bytes.

use std::sync::Arc;

use super::value::Value;
use crate::wire::compact::Beat;

/// Follows one value whose entries have a writer each and a date, such as a ring with its heartbeats, and knows each by
/// a [print](crate::wire::compact): a hash of the key, the entry's name, and all that is in it but the date.
///
/// Entries that are tombstones have no print: they go as wholes.
pub trait Roll: Send + Sync {
    /// Brings the list up to date with the value. Costs what was written since the last time.
    fn follow(&mut self, value: &Value) -> Followed;

    /// What a change says, if that is nothing but later dates of entries that the list has as they are.
    fn beats(&self, change: &Value) -> Option<Vec<Beat>>;

    /// What beats say of a stored value, as something to be joined into it: of these entries, those that it has with an
    /// earlier date, with the later one.
    fn change(&self, stored: &Value, beats: &[(Arc<str>, i64)]) -> Option<Value>;

    /// All entries of a value with their dates, as far as the list has them.
    fn dates(&self, value: &Value) -> Vec<Beat>;

    /// These entries of a value alone, tombstones included.
    fn part(&self, value: &Value, names: &[Arc<str>]) -> Option<Value>;

    /// The names of the entries of `theirs` that a value has in a later version.
    fn newer(&self, value: &Value, theirs: &Value) -> Vec<Arc<str>>;

    /// The entries whose last heartbeat seems to be missing here, with the dates that are known: those that were not
    /// heard of for longest, and not for ever, as many as that.
    fn stalest(&self, value: &Value, now_unix_secs: i64, count: usize) -> Vec<Beat>;
}

/// What became of the prints of a value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Followed {
    /// Those that mean nothing any more, with the names of their entries.
    pub gone: Vec<(u64, Arc<str>)>,
    /// New ones, likewise.
    pub new: Vec<(u64, Arc<str>)>,
}
