//! The queued changes of one key, and how they combine.

use super::values::{live, minus, union};
use crate::clock::Now;
use crate::kv::Value;

/// A queued delete of a key.
#[derive(Clone, Debug)]
pub(crate) enum Deletion {
    /// Deletes the key, whatever it holds. Used for rings, and for values that could not be read.
    Key,
    /// Deletes an application value.
    Entries {
        /// All that the delete saw. These entries are removed with their older versions.
        seen: Option<Value>,
        /// The [time](super::order::time_of) of the delete, if it is known.
        at: Option<i64>,
    },
}

impl Deletion {
    /// Returns the deletion of these entries at an unknown time.
    pub(crate) const fn of(seen: Value) -> Self {
        Self::Entries { seen: Some(seen), at: None }
    }

    /// Returns the deletion that has the effect of both.
    pub(crate) fn and(self, other: Option<Self>, now: Now) -> Self {
        match (self, other) {
            (Self::Entries { seen, at }, Some(Self::Entries { seen: other_seen, at: other_at })) => {
                Self::Entries { seen: union(seen.as_ref(), other_seen.as_ref(), now), at: at.max(other_at) }
            }
            (_, Some(_)) => Self::Key,
            (only, None) => only,
        }
    }

    /// Returns the part of an earlier write that this deletion leaves.
    pub(crate) fn spares(&self, earlier: Option<&Value>, now: Now) -> Option<Value> {
        match self {
            Self::Key => None,
            Self::Entries { seen, .. } => minus(earlier, seen.as_ref(), now),
        }
    }
}

/// One queued change.
#[derive(Clone, Debug)]
pub(crate) enum Work {
    Delete(Deletion),
    Merge(Value),
}

/// The changes of an application value that this node has acknowledged and not yet delivered to a store, in order. The
/// primary has such changes only just after a flip.
#[derive(Clone, Debug, Default)]
pub struct Queued(pub(crate) Vec<Work>);

impl Queued {
    /// Returns the value that a store holding `found` has after these changes.
    #[must_use]
    pub fn applied_to(&self, found: Option<Value>, now: Now) -> Option<Value> {
        self.0.iter().fold(found, |value, work| match work {
            Work::Delete(deletion) => live(deletion.spares(value.as_ref(), now).as_ref(), now),
            Work::Merge(delta) => union(value.as_ref(), Some(delta), now),
        })
    }
}
