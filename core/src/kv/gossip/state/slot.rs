//! A key in either of its forms.

use std::sync::Arc;

use bytes::Bytes;

use super::liveness::Liveness;
use super::packed::Packed;
use super::retained::Cost;
use super::stored::{OwnChange, Stored};
use crate::kv::codec::Route;
use crate::kv::store::Entry;
use crate::kv::value::Value;

/// The state of a key in the table. Only [`Slot::new`] and [`Slot::into_stored`] run an application's code, so the
/// other methods may be called under the store's lock.
#[derive(Clone)]
pub(crate) enum Slot {
    Open(Arc<Stored>),
    Packed(Box<Packed>),
}

impl Slot {
    /// Returns the smallest form of a key.
    pub(crate) fn new(key: &str, stored: Stored) -> Self {
        match Packed::of(key, &stored) {
            Some(packed) => Self::Packed(Box::new(packed)),
            None => Self::Open(Arc::new(stored)),
        }
    }

    pub(crate) fn into_stored(self, key: &str) -> Stored {
        match self {
            Self::Open(stored) => Arc::unwrap_or_clone(stored),
            Self::Packed(packed) => packed.unpack(key),
        }
    }

    /// Returns the state unless it is packed. A packed key is settled, and has no recent tombstones.
    pub(crate) fn open(&self) -> Option<&Stored> {
        match self {
            Self::Open(stored) => Some(stored),
            Self::Packed(_) => None,
        }
    }

    pub(crate) fn route(&self) -> &Arc<Route> {
        match self {
            Self::Open(stored) => &stored.codec.route,
            Self::Packed(packed) => &packed.content.route,
        }
    }

    pub(crate) fn value(&self) -> Value {
        match self {
            Self::Open(stored) => stored.value.clone(),
            Self::Packed(packed) => packed.value(),
        }
    }

    pub(crate) fn liveness(&self) -> Liveness {
        match self {
            Self::Open(stored) => stored.liveness,
            Self::Packed(packed) => packed.liveness,
        }
    }

    pub(crate) fn version(&self) -> u64 {
        match self {
            Self::Open(stored) => stored.version,
            Self::Packed(packed) => packed.version,
        }
    }

    pub(crate) fn size_bound(&self) -> usize {
        match self {
            Self::Open(stored) => stored.size_bound,
            Self::Packed(packed) => packed.size,
        }
    }

    pub(crate) fn horizon(&self) -> i64 {
        match self {
            Self::Open(stored) => stored.retained.horizon,
            Self::Packed(packed) => packed.horizon,
        }
    }

    pub(crate) fn retained_cost(&self) -> Option<Cost> {
        match self {
            Self::Open(stored) => stored.retained.cost,
            Self::Packed(packed) => packed.cost(),
        }
    }

    pub(crate) fn own(&self) -> Option<OwnChange> {
        match self {
            Self::Open(stored) => stored.own.clone(),
            Self::Packed(packed) => packed.own(),
        }
    }

    /// Returns this node's latest changes to the key, if they may be discarded when its liveness becomes `latest`.
    pub(crate) fn own_change_lost_to(&self, latest: Liveness) -> Option<Value> {
        let held = self.liveness();
        let is_affected = latest.deleted || latest.discards(held) || latest.splits(held);
        if held.deleted || !is_affected {
            return None;
        }
        self.own().map(|own| own.change)
    }

    /// Returns the encoded pair, if it is at hand.
    pub(crate) fn encoded(&self) -> Option<Bytes> {
        match self {
            Self::Open(stored) => stored.encoded.clone(),
            Self::Packed(packed) => Some(packed.content.pair()),
        }
    }

    pub(crate) fn is_old_delete(&self) -> bool {
        match self {
            Self::Open(stored) => stored.is_old_delete(),
            Self::Packed(packed) => packed.liveness.deleted,
        }
    }

    pub(crate) fn is_settled(&self) -> bool {
        self.open().is_none_or(|stored| stored.settled)
    }

    pub(crate) fn tombstones(&self) -> u64 {
        self.open().map_or(0, |stored| stored.tombstones)
    }

    /// Returns the size of the value and its old tombstones.
    pub(crate) fn whole_size(&self) -> usize {
        self.size_bound() + self.retained_cost().map_or(0, |cost| cost.bytes)
    }

    /// Returns the entry that readers see.
    pub(crate) fn entry(&self) -> Option<Entry> {
        (!self.liveness().deleted).then(|| Entry { value: self.value(), version: self.version() })
    }
}
