//! Known bugs that tests reintroduce to show that the suites detect them.

use crate::clock::Now;
use crate::kv::Value;
use crate::migration::model::missing::{Missing, missing};
use crate::migration::shared::policy::Policy;

/// A bug to reintroduce. It is passed to the core as its policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    None,
    /// The mirror overwrites the stored value instead of merging into it. The simulated stores implement this bug.
    BlindOverwrite,
    /// A flip swaps the stores without carrying known values over to the new primary.
    NoCarryOver,
    /// A write is mirrored only if the primary acknowledged it.
    MirrorOnlyAfterSuccess,
    /// The backfill removes entries from the secondary if the primary lacks them.
    RemovalByAbsence,
    /// A watch that moves to another store does not receive the current value. The simulation implements this bug,
    /// because watches belong to the actors and not to the core.
    NoFirstValue,
}

impl Policy for Fault {
    fn missing(&self, found: Option<&Value>, wanted: &Value, now: Now) -> Option<Missing> {
        match (self, found) {
            (Self::RemovalByAbsence, Some(found)) => {
                let delta = wanted.delta(Some(found), now).ok().flatten()?;
                Some(Missing { seen: delta.content().into_iter().collect(), delta })
            }
            _ => missing(found, wanted, now),
        }
    }

    fn carries_over(&self) -> bool {
        *self != Self::NoCarryOver
    }

    fn mirrors_unacknowledged(&self) -> bool {
        *self != Self::MirrorOnlyAfterSuccess
    }
}
