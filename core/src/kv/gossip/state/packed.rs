//! The compact form of a key that is at rest: its encoded pair, and the few facts that are needed without decoding it.
//!
//! Only old deletes and last-writer-wins values are packed. Their encodings lose nothing, and watchers compare them by
//! content. Other types may find their changes by the identity of the entries, which decoding does not keep.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;

use super::liveness::Liveness;
use super::retained::{Cost, Retained, Whole};
use super::stored::{OwnChange, Stored, new_key};
use crate::clock::Now;
use crate::kv::codec::Codec as _;
use crate::kv::pair::ExtendedPair;
use crate::kv::value::{EncodedValue, NoContent, Value};

/// The size of the largest value that is packed, in bytes. It limits the delay of the first read or write.
const MAX_VALUE_BYTES: usize = 16 << 10;

/// See the [module](self). The fields have the meaning that they have in [`Stored`].
#[derive(Clone)]
pub(crate) struct Packed {
    pub(super) content: Arc<EncodedValue>,
    pub(super) liveness: Liveness,
    pub(super) version: u64,
    pub(super) size: usize,
    pub(super) horizon: i64,
    removed_at: i64,
    removals: Option<Box<Removals>>,
    own: Option<Box<OwnWrite>>,
}

/// The times of an [`OwnChange`] that wrote the whole value.
#[derive(Clone, Copy)]
struct OwnWrite {
    last: Instant,
    micros: i64,
    unstamped_micros: i64,
}

/// The facts that a key has only after removals.
#[derive(Clone, Copy, Default)]
struct Removals {
    discarded_at: Option<Now>,
    /// Set if the pair has old tombstones.
    retained_since: Option<Now>,
    cost: Option<Cost>,
}

impl Stored {
    /// Returns `true` if the key may be packed once it has settled.
    pub(crate) fn is_packable(&self) -> bool {
        let has_local_state = self.forgotten.is_some() || self.deleted_since.is_some();
        if has_local_state || !self.codec.holds_values() || self.size_bound > MAX_VALUE_BYTES {
            return false;
        }
        if self.liveness.deleted {
            return self.is_old_delete() && self.own.is_none();
        }
        self.value.is_last_writer_wins() && self.value.without_tombstones(None).1 == 0
    }
}

impl Packed {
    /// Packs a key, unless [`Packed::unpack`] could not restore it.
    pub(super) fn of(key: &str, stored: &Stored) -> Option<Self> {
        if !stored.settled || !stored.is_packable() {
            return None;
        }
        let pair = stored.whole_pair(key).ok()?;
        let is_whole = |change: &Value| stored.codec.encode(change).is_ok_and(|bytes| bytes == pair.value);
        if stored.own.as_ref().is_some_and(|own| !is_whole(&own.latest) || !is_whole(&own.change)) {
            return None;
        }

        let decodes = |bytes: &Bytes| stored.codec.decode(bytes).is_ok();
        let can_restore_value = stored.liveness.deleted || decodes(&pair.value);
        let can_restore_tombstones = stored.retained.is_empty() || decodes(&pair.added.old_tombstones);
        if !can_restore_value || !can_restore_tombstones {
            return None;
        }

        let removals = Removals {
            discarded_at: stored.discarded_at,
            retained_since: stored.retained.whole.as_ref().map(|whole| whole.since),
            cost: stored.retained.cost,
        };
        let has_removals = removals.discarded_at.is_some() || removals.retained_since.is_some();
        let own = stored.own.as_ref().map(|own| OwnWrite {
            last: own.last,
            micros: own.micros,
            unstamped_micros: own.unstamped_micros,
        });
        Some(Self {
            content: EncodedValue::new(stored.codec.route.clone(), &pair.to_bytes()),
            liveness: stored.liveness,
            version: stored.version,
            size: pair.value.len(),
            horizon: stored.retained.horizon,
            removed_at: stored.retained.removed_at,
            removals: has_removals.then(|| Box::new(removals)),
            own: own.map(Box::new),
        })
    }

    pub(super) fn value(&self) -> Value {
        if self.liveness.deleted { Value::new(NoContent) } else { Value::encoded(self.content.clone()) }
    }

    pub(super) fn own(&self) -> Option<OwnChange> {
        let OwnWrite { last, micros, unstamped_micros } = *self.own.as_deref()?;
        Some(OwnChange { change: self.value(), latest: self.value(), last, micros, unstamped_micros })
    }

    pub(super) fn cost(&self) -> Option<Cost> {
        self.removals.as_ref()?.cost
    }

    /// Restores the key. Its value stays encoded, unless it has old tombstones.
    pub(super) fn unpack(&self, key: &str) -> Stored {
        let removals = self.removals.as_deref().copied().unwrap_or_default();
        let mut stored = Stored {
            retained: Retained { whole: None, horizon: self.horizon, removed_at: self.removed_at, cost: removals.cost },
            discarded_at: removals.discarded_at,
            version: self.version,
            size_bound: self.size,
            encoded: Some(self.content.pair()),
            settled: true,
            own: self.own(),
            ..new_key(self.content.route.clone().for_key(key), self.value(), self.liveness)
        };
        if let Some(since) = removals.retained_since {
            let value = self.decode_whole(&mut stored, since).unwrap_or_else(Value::unreadable);
            stored.retained.whole = Some(Whole { value, since });
        }
        stored
    }

    /// Returns the value with its old tombstones. Also replaces `stored.value` with a temporary decoded copy, because
    /// using the packed value would keep its decoded form in memory.
    fn decode_whole(&self, stored: &mut Stored, now: Now) -> Option<Value> {
        let pair = ExtendedPair::from_bytes(self.content.pair()).ok()?;
        stored.value = stored.codec.decode(&pair.value).ok()?;
        let old = stored.codec.decode(&pair.added.old_tombstones).ok()?;
        Some(old.join(&stored.value, now).ok()?.value)
    }
}
