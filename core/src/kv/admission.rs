//! Admission: filters a value received from another node after it is decoded and before it is joined.
//!
//! A join must obey its laws for every value, so it cannot depend on a clock. Timestamps are therefore checked once,
//! when a value arrives, in [`Codec::admit`](super::Codec::admit). A refused entry is not lost permanently: its writer
//! sends it again, and the faulty clock may have been corrected by then.

use super::value::Value;

/// The store's current state for the key of an incoming value.
#[derive(Clone, Copy, Debug, Default)]
pub struct Known<'a> {
    /// The stored value, including tombstones, or `None` if the key is new to this node.
    pub value: Option<&'a Value>,
    /// Tombstones that expired and were removed from the value. See
    /// [`Mergeable::forgotten`](super::Mergeable::forgotten).
    pub forgotten: Option<&'a Value>,
}

/// The result of filtering an incoming value with [`Codec::admit`](super::Codec::admit).
#[derive(Clone, Debug)]
pub struct Admitted {
    /// The part of the value that may be joined.
    pub value: Value,
    /// The number of refused entries, by reason.
    pub refused: Refused,
    /// The names of some entries refused for a timestamp in the future, for diagnostics.
    pub ahead: Vec<String>,
    /// A value to gossip in response: the tombstones of removed entries that a peer sent again.
    pub reply: Option<Value>,
}

impl From<Value> for Admitted {
    /// Admits the whole value.
    fn from(value: Value) -> Self {
        Self { value, refused: Refused::default(), ahead: Vec::new(), reply: None }
    }
}

/// Counts of refused entries, by reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Refused {
    /// Entries whose timestamp is further in the future than the allowed clock skew.
    pub future: u64,
    /// Entries without a timestamp (at or before the Unix epoch).
    pub undated: u64,
    /// Entries unknown to this node and so old that any tombstone for them would have expired.
    pub stale: u64,
    /// Entries that this node has removed and that are no newer than their removal.
    pub removed: u64,
    /// Entries that were accepted although they appear too new or too old. When most entries appear so, the local clock
    /// is more likely to be wrong than all the others.
    pub own_clock: u64,
}

impl Refused {
    /// Returns `true` if all counts are zero.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns each count with the name of its reason.
    #[must_use]
    pub const fn by_reason(&self) -> [(&'static str, u64); 5] {
        [
            ("future", self.future),
            ("undated", self.undated),
            ("stale", self.stale),
            ("removed", self.removed),
            ("own_clock", self.own_clock),
        ]
    }

    pub(crate) fn add(&mut self, other: Self) {
        self.future += other.future;
        self.undated += other.undated;
        self.stale += other.stale;
        self.removed += other.removed;
        self.own_clock += other.own_clock;
    }
}
