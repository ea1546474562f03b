//! Checks of each store's value size and key name limits. They make no requests.

use std::fmt;
use std::sync::Arc;

use super::side::Side;
use crate::kv::{Value, ValueSize};

type Measure = dyn Fn(Side, &str, &Value) -> Option<ValueSize> + Send + Sync;

/// Computes a value's encoded size in either store, without contacting the store.
#[derive(Clone)]
pub struct Sizer {
    /// Whether each side has a size limit.
    pub(crate) limited: [bool; 2],
    pub(crate) measure: Arc<Measure>,
}

impl Sizer {
    /// Creates a sizer. `limited` says whether sides A and B have a size limit, and `measure` computes sizes for those
    /// that do.
    pub fn new(
        limited: [bool; 2],
        measure: impl Fn(Side, &str, &Value) -> Option<ValueSize> + Send + Sync + 'static,
    ) -> Self {
        Self { limited, measure: Arc::new(measure) }
    }
}

impl Default for Sizer {
    /// Returns a sizer with no limits.
    fn default() -> Self {
        Self::new([false, false], |_, _, _| None)
    }
}

impl fmt::Debug for Sizer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sizer").field("limited", &self.limited).finish_non_exhaustive()
    }
}

type Refusal = dyn Fn(Side, &str) -> Option<String> + Send + Sync;

/// Checks whether a store can hold a key, without contacting the store. The check may use the store's earlier
/// responses.
#[derive(Clone)]
pub struct KeyCheck(Arc<Refusal>);

impl KeyCheck {
    /// Creates a check from a function that returns why a side cannot hold a key, or `None` if it can.
    pub fn new(check: impl Fn(Side, &str) -> Option<String> + Send + Sync + 'static) -> Self {
        Self(Arc::new(check))
    }

    /// Returns why `side` can never hold `key`, or `None` if it can.
    pub(crate) fn refusal(&self, side: Side, key: &str) -> Option<String> {
        (self.0)(side, key)
    }
}

impl Default for KeyCheck {
    /// Returns a check that accepts every key.
    fn default() -> Self {
        Self::new(|_, _| None)
    }
}

impl fmt::Debug for KeyCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyCheck")
    }
}
