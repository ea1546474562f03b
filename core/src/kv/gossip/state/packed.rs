//! The compact form of a key that is at rest: its encoded value, and the few facts that are needed without decoding it.
//!
//! Only old deletes and last-writer-wins values are packed. Their encodings lose nothing, and watchers compare them by
//! content. Other types may find their changes by the identity of the entries, which decoding does not keep.

use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Instant;

use bytes::Bytes;

use super::liveness::Liveness;
use super::retained::{Cost, Retained, Whole};
use super::stored::{Encoding, OwnChange, Stored, new_key};
use crate::clock::Now;
use crate::kv::codec::{Codec as _, Route};
use crate::kv::value::Value;

/// The size of the largest value that is packed, in bytes. It limits the delay of the first read or write.
pub(crate) const MAX_PACKED_BYTES: usize = 16 << 10;

/// See the [module](self). The fields have the meaning that they have in [`Stored`].
pub(crate) struct Packed {
    pub(super) route: Arc<Route>,
    /// The value of a live key. It is known to decode, and has neither tombstones nor undecodable entries.
    pub(super) bytes: Box<[u8]>,
    pub(super) version: u64,
    created_millis: i64,
    /// Set by the first read.
    decoded: OnceLock<Box<Value>>,
    rare: Option<Box<Rare>>,
}

/// The facts that a key needs unless it was created once, written elsewhere, and never had a removal.
#[derive(Default)]
struct Rare {
    liveness: Liveness,
    horizon: i64,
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
struct Removals {
    discarded_at: Option<Now>,
    old_tombstones: Bytes,
    /// Set if there are old tombstones.
    retained_since: Option<Now>,
    cost: Option<Cost>,
}

impl Stored {
    /// Returns `true` if the key may be packed once it has settled.
    pub(crate) fn is_packable(&self) -> bool {
        let has_local_state = self.forgotten.is_some() || self.deleted_since.is_some();
        if has_local_state || !self.codec.holds_values() || self.size_bound > MAX_PACKED_BYTES {
            return false;
        }
        if self.liveness.deleted {
            return self.is_old_delete() && self.own.is_none();
        }
        self.value.is_last_writer_wins() && self.value.without_tombstones(None).1 == 0
    }
}

impl Rare {
    fn is_needed(&self) -> bool {
        let has_removals = self.horizon != 0 || self.removed_at != 0 || self.removals.is_some();
        has_removals || self.own.is_some() || self.liveness != Liveness::first_creation(self.liveness.millis)
    }
}

impl Packed {
    /// Packs a new key from bytes that its codec has found [packable](crate::kv::Codec::is_packable).
    pub(crate) fn received(route: Arc<Route>, bytes: &[u8], version: u64, liveness: Liveness, horizon: i64) -> Self {
        Self::new(route, bytes, version, Rare { liveness, horizon, ..Rare::default() })
    }

    fn new(route: Arc<Route>, bytes: &[u8], version: u64, rare: Rare) -> Self {
        Self {
            route,
            bytes: bytes.into(),
            version,
            created_millis: rare.liveness.millis,
            decoded: OnceLock::new(),
            rare: rare.is_needed().then(|| Box::new(rare)),
        }
    }

    /// Packs a key, unless [`Packed::unpack`] could not restore it.
    pub(super) fn of(stored: &Stored) -> Option<Self> {
        if !stored.settled || !stored.is_packable() {
            return None;
        }
        let Encoding { value, old_tombstones } = stored.encode().ok()?;
        let is_whole = |change: &Value| stored.codec.encode(change).is_ok_and(|bytes| bytes == value);
        if stored.own.as_ref().is_some_and(|own| !is_whole(&own.latest) || !is_whole(&own.change)) {
            return None;
        }

        let decodes = |bytes: &Bytes| stored.codec.decode(bytes).is_ok();
        let can_restore_value = stored.liveness.deleted || decodes(&value);
        let can_restore_tombstones = stored.retained.is_empty() || decodes(&old_tombstones);
        if !can_restore_value || !can_restore_tombstones {
            return None;
        }

        let removals = Removals {
            discarded_at: stored.discarded_at,
            old_tombstones,
            retained_since: stored.retained.whole.as_ref().map(|whole| whole.since),
            cost: stored.retained.cost,
        };
        let has_removals = removals.discarded_at.is_some() || removals.retained_since.is_some();
        let own = stored.own.as_ref().map(|own| OwnWrite {
            last: own.last,
            micros: own.micros,
            unstamped_micros: own.unstamped_micros,
        });
        let rare = Rare {
            liveness: stored.liveness,
            horizon: stored.retained.horizon,
            removed_at: stored.retained.removed_at,
            removals: has_removals.then(|| Box::new(removals)),
            own: own.map(Box::new),
        };
        Some(Self::new(stored.codec.route.clone(), &value, stored.version, rare))
    }

    pub(super) fn liveness(&self) -> Liveness {
        self.rare.as_ref().map_or_else(|| Liveness::first_creation(self.created_millis), |rare| rare.liveness)
    }

    pub(super) fn horizon(&self) -> i64 {
        self.rare.as_ref().map_or(0, |rare| rare.horizon)
    }

    /// Returns this node's write, which has resulted in `value`.
    pub(super) fn own(&self, value: impl Fn() -> Value) -> Option<OwnChange> {
        let OwnWrite { last, micros, unstamped_micros } = *self.rare.as_ref()?.own.as_deref()?;
        Some(OwnChange { change: value(), latest: value(), last, micros, unstamped_micros })
    }

    pub(super) fn own_changed_at(&self) -> Option<Instant> {
        self.rare.as_ref()?.own.as_ref().map(|own| own.last)
    }

    fn removals(&self) -> Option<&Removals> {
        self.rare.as_ref()?.removals.as_deref()
    }

    pub(super) fn cost(&self) -> Option<Cost> {
        self.removals()?.cost
    }

    pub(super) fn old_tombstones(&self) -> Bytes {
        self.removals().map(|removals| removals.old_tombstones.clone()).unwrap_or_default()
    }

    /// Returns the value, and keeps it for later calls.
    #[inline]
    pub(super) fn decoded(&self, key: &str) -> &Value {
        match self.decoded.get() {
            Some(value) => value,
            None => self.decode(key),
        }
    }

    /// A failure is not kept, so the next use tries again.
    #[cold]
    fn decode(&self, key: &str) -> &Value {
        static UNREADABLE: LazyLock<Value> = LazyLock::new(Value::unreadable);

        match self.route.clone().for_key(key).decode(&self.bytes) {
            Ok(value) => self.decoded.get_or_init(|| Box::new(value)),
            Err(_) => &UNREADABLE,
        }
    }

    /// Restores the key. Its `value` stays encoded, unless it has old tombstones.
    pub(super) fn unpack(&self, key: &str, value: Value) -> Stored {
        let removed_at = self.rare.as_ref().map_or(0, |rare| rare.removed_at);
        let own = self.own(|| value.clone());
        let mut stored = Stored {
            retained: Retained { whole: None, horizon: self.horizon(), removed_at, cost: self.cost() },
            discarded_at: self.removals().and_then(|removals| removals.discarded_at),
            version: self.version,
            size_bound: self.bytes.len(),
            settled: true,
            own,
            ..new_key(self.route.clone().for_key(key), value, self.liveness())
        };
        if let Some(since) = self.removals().and_then(|removals| removals.retained_since) {
            let value = self.decode_whole(&mut stored, since).unwrap_or_else(Value::unreadable);
            stored.retained.whole = Some(Whole { value, since });
        }
        stored
    }

    /// Returns the value with its old tombstones. Also replaces `stored.value` with a temporary decoded copy, because
    /// using the packed value would keep its decoded form in memory.
    fn decode_whole(&self, stored: &mut Stored, now: Now) -> Option<Value> {
        stored.value = stored.codec.decode(&self.bytes).ok()?;
        let old = stored.codec.decode(&self.old_tombstones()).ok()?;
        Some(old.join(&stored.value, now).ok()?.value)
    }
}
