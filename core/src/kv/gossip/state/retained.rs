//! The old tombstones that a key keeps for the removal window.

use super::stored::Stored;
use crate::clock::Now;
use crate::kv::value::Value;

/// A key's old tombstones and horizon. Times are Unix seconds.
#[derive(Clone, Default)]
pub(crate) struct Retained {
    /// The value joined with its old tombstones, if it has any. The two share their live entries.
    pub(crate) whole: Option<Whole>,
    /// Tombstones before this time may have been dropped.
    pub(crate) horizon: i64,
    /// When this node last stored a removal of the key or of an entry.
    pub(crate) removed_at: i64,
    /// The result of the last measurement.
    pub(crate) cost: Option<Cost>,
}

#[derive(Clone)]
pub(crate) struct Whole {
    pub(crate) value: Value,
    /// The time to pass to the type's merge where the store has none.
    pub(super) since: Now,
}

/// The size of a key's old tombstones, and a time at or shortly before the oldest.
#[derive(Clone, Copy)]
pub(crate) struct Cost {
    pub(crate) bytes: usize,
    pub(crate) oldest: i64,
}

impl Retained {
    pub(crate) fn bytes(&self) -> usize {
        self.cost.map_or(0, |cost| cost.bytes)
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.whole.is_none()
    }

    pub(crate) fn clear(&mut self) {
        self.whole = None;
        self.cost = None;
    }
}

impl Stored {
    /// Returns the value with all its tombstones.
    pub(crate) fn whole(&self) -> &Value {
        self.retained.whole.as_ref().map_or(&self.value, |whole| &whole.value)
    }

    /// Returns the part of the whole value that readers do not see.
    pub(crate) fn old_tombstones(&self) -> Option<Value> {
        let whole = self.retained.whole.as_ref()?;
        self.value.join(&whole.value, whole.since).ok()?.change
    }

    /// Keeps the tombstones that are about to be removed from `value`.
    pub(crate) fn retain_tombstones(&mut self, now: Now) {
        self.retained.whole.get_or_insert_with(|| Whole { value: self.value.clone(), since: now });
    }

    pub(crate) fn raise_horizon(&mut self, horizon: i64) {
        self.retained.horizon = self.retained.horizon.max(horizon);
    }
}
