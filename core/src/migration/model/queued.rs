//! The queued changes of one key, and how they combine.

use std::sync::Arc;

use super::merge::merged;
use super::message::Task;
use super::values::{Overwrite, live, minus, union};
use crate::clock::Now;
use crate::kv::Value;

/// A queued delete of a key.
#[derive(Clone, Debug)]
pub(crate) enum Deletion {
    /// Deletes the key, whatever it holds. Used for rings, and for values that could not be read.
    Key,
    /// Removes these entries and their older versions, which are all that the delete saw.
    Entries(Value),
}

impl Deletion {
    /// Returns the deletion that has the effect of both.
    pub(crate) fn and(self, other: Option<Self>, now: Now) -> Self {
        match (self, other) {
            (Self::Entries(one), Some(Self::Entries(other))) => Self::Entries(merged(&one, &other, now)),
            (_, Some(_)) => Self::Key,
            (only, None) => only,
        }
    }

    /// Returns the part of an earlier write that this deletion leaves.
    pub(crate) fn spares(&self, earlier: Option<&Value>, now: Now) -> Option<Value> {
        match self {
            Self::Key => None,
            Self::Entries(seen) => minus(earlier, Some(seen), now),
        }
    }

    pub(crate) fn task(&self, key: Arc<str>) -> Task {
        match self {
            Self::Key => Task::Delete { key },
            Self::Entries(seen) => Task::Overwrite { key, overwrite: Overwrite { seen: seen.clone(), with: None } },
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
