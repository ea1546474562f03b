//! Known bugs that tests reintroduce to show that the suites detect them.

use crate::clock::Now;
use crate::kv::Value;
use crate::migration::parity::missing::{Missing, missing};
use crate::migration::shared::policy::Policy;

/// A bug to reintroduce. It is passed to the core as its policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    None,
    /// The mirror writes a whole value over whatever is there (done by the world's stores).
    BlindOverwrite,
    /// A flip only swaps.
    NoCarryOver,
    /// Nothing goes to the other store unless the primary acknowledged.
    MirrorOnlyAfterSuccess,
    /// The backfill makes the other store equal to the primary.
    RemovalByAbsence,
    /// A watch that moves to another store is not handed the current value (done by the world, as the watches live in
    /// the actors).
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
