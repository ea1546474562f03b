//! What was read of one key, and how the stores differ in it.

use std::collections::BTreeSet;

use super::super::comparison::ValueParity;
use super::super::missing::{lives, missing};
use crate::clock::Now;
use crate::kv::Value;
use crate::ring::Desc;

/// What was read of a key.
#[derive(Debug, Default)]
pub(super) struct Readings {
    pub(super) first: Option<Value>,
    pub(super) secondary: Option<Value>,
    pub(super) last: Option<Value>,
    /// The same two as the latest look shows them.
    pub(super) secondary_now: Option<Value>,
    pub(super) last_now: Option<Value>,
}

/// How a key differs. What a ring's instances differ in is another question.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Difference {
    None,
    OnlyPrimary,
    OnlySecondary,
    Entries(ValueParity),
}

impl Readings {
    /// Whether it is a ring, whose instances say themselves what is on its way.
    pub(super) fn ring(&self) -> bool {
        self.last.as_ref().or(self.secondary.as_ref()).is_some_and(|value| value.is::<Desc>())
    }

    /// How the stores differ in it. What both looks at a store showed counts.
    pub(super) fn compare(&self, now: Now) -> Difference {
        let primary_never = self.first.is_none() && self.last.is_none() && self.last_now.is_none();
        let primary_always = self.first.is_some() && self.last.is_some() && self.last_now.is_some();
        let secondary_never = self.secondary.is_none() && self.secondary_now.is_none();
        let secondary_always = self.secondary.is_some() && self.secondary_now.is_some();
        // A value in which nothing is alive is as good as none: one kind of store keeps its key, another does not.
        if primary_always && secondary_never {
            return if lives(self.last_now.as_ref()) { Difference::OnlyPrimary } else { Difference::None };
        } else if primary_never && secondary_always {
            return if lives(self.secondary_now.as_ref()) { Difference::OnlySecondary } else { Difference::None };
        } else if self.ring() {
            return Difference::None;
        }
        // What joining would bring, by entry. What the first looks at one store showed, the latest at the other lacks.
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
