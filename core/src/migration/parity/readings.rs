//! The reads of one key during a comparison, and the difference that they show.

use std::collections::BTreeSet;

use super::comparison::ValueParity;
use super::missing::{has_live_entries, missing};
use crate::clock::Now;
use crate::kv::Value;
use crate::ring::Desc;

/// The reads of one key, in order: the primary (`first`), the secondary, and the primary again (`last`).
#[derive(Debug, Default)]
pub(super) struct Readings {
    pub(super) first: Option<Value>,
    pub(super) secondary: Option<Value>,
    pub(super) last: Option<Value>,
    /// This field and `last_now` hold the most recent reads of the secondary and the primary. They are updated when a
    /// key that differs is read again.
    pub(super) secondary_now: Option<Value>,
    pub(super) last_now: Option<Value>,
}

/// How a key differs between the stores. Ring instances are compared separately.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Difference {
    None,
    OnlyPrimary,
    OnlySecondary,
    Entries(ValueParity),
}

impl Readings {
    /// Returns whether the value is a ring. Rings need no rereads, because their timestamps show which writes are in
    /// flight.
    pub(super) fn ring(&self) -> bool {
        self.last.as_ref().or(self.secondary.as_ref()).is_some_and(|value| value.is::<Desc>())
    }

    /// Returns how the key differs between the stores. A difference counts only if every read of each store confirms
    /// it.
    pub(super) fn compare(&self, now: Now) -> Difference {
        let primary_never = self.first.is_none() && self.last.is_none() && self.last_now.is_none();
        let primary_always = self.first.is_some() && self.last.is_some() && self.last_now.is_some();
        let secondary_never = self.secondary.is_none() && self.secondary_now.is_none();
        let secondary_always = self.secondary.is_some() && self.secondary_now.is_some();
        // A value without live entries counts as absent, because only some stores keep its key.
        if primary_always && secondary_never {
            return if has_live_entries(self.last_now.as_ref()) { Difference::OnlyPrimary } else { Difference::None };
        } else if primary_never && secondary_always {
            return if has_live_entries(self.secondary_now.as_ref()) {
                Difference::OnlySecondary
            } else {
                Difference::None
            };
        } else if self.ring() {
            return Difference::None;
        }
        // An entry is missing if the early reads of one store have it and the latest read of the other does not.
        let lacks = |of: &Value, than: &Value| -> BTreeSet<String> {
            missing(Some(of), than, now).map(|missing| missing.seen).unwrap_or_default()
        };
        let (mut missing_in_secondary, mut missing_in_primary) = (0, 0);
        if let (Some(first), Some(last), Some(secondary)) = (&self.first, &self.last, &self.secondary_now) {
            missing_in_secondary = lacks(secondary, first).intersection(&lacks(secondary, last)).count();
        }
        if let (Some(first), Some(last), Some(secondary)) = (&self.first, &self.last_now, &self.secondary) {
            missing_in_primary = lacks(first, secondary).intersection(&lacks(last, secondary)).count();
        }
        match missing_in_secondary + missing_in_primary {
            0 => Difference::None,
            _ => Difference::Entries(ValueParity { missing_in_secondary, missing_in_primary }),
        }
    }
}
