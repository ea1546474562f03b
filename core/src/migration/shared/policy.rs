//! The decisions behind this module's guarantees, as a trait that tests can override.
//!
//! A test supplies a policy with one deliberate fault to prove that the test suites detect it. Production code uses
//! only [`DefaultPolicy`].

use std::fmt;

use crate::clock::Now;
use crate::kv::Value;
use crate::migration::model::missing::{Missing, missing};
use crate::migration::model::order::OrderRule;

/// See the [module documentation](self).
pub(crate) trait Policy: fmt::Debug + Send + Sync {
    /// Returns the data that must be merged into `found` so that it contains `wanted`. The result never removes data
    /// that only the secondary has.
    fn missing(&self, found: Option<&Value>, wanted: &Value, now: Now) -> Option<Missing> {
        missing(found, wanted, now)
    }

    /// Returns whether a flip copies the known values, and late writes to the old primary, into the new primary.
    fn carries_over(&self) -> bool {
        true
    }

    /// Returns whether writes are mirrored when a failing primary does not acknowledge them.
    fn mirrors_unacknowledged(&self) -> bool {
        true
    }

    /// Returns whether a rule for the order of changes applies.
    fn follows(&self, _: OrderRule) -> bool {
        true
    }
}

/// The production policy.
#[derive(Debug)]
pub(crate) struct DefaultPolicy;

impl Policy for DefaultPolicy {}
