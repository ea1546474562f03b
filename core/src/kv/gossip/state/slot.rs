//! The one record of a key, which the table, readers and the disk's tasks share.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use bytes::Bytes;

use super::liveness::Liveness;
use super::packed::Packed;
use super::retained::Cost;
use super::stored::{Encoding, OwnChange, Stored};
use crate::kv::codec::{CodecError, Route};
use crate::kv::pair::ExtendedPair;
use crate::kv::store::Entry;
use crate::kv::value::{Encoded, NoContent, Value};

/// One version of a key. Slots compare by name. Only [`Slot::smallest`], [`Slot::to_stored`] and [`Slot::pair`]
/// run an application's code, so the other methods may be called under the store's lock.
#[derive(Clone)]
pub(crate) struct Slot(Arc<Record>);

struct Record {
    name: Arc<str>,
    /// The digest under which the key is indexed, or 0. It follows a change later, under the store's lock.
    digest: AtomicU64,
    form: Form,
}

enum Form {
    Open(Box<Stored>),
    Packed(Packed),
}

impl Encoded for Record {
    fn decoded(&self) -> &Value {
        match &self.form {
            Form::Open(stored) => &stored.value,
            Form::Packed(packed) => packed.decoded(&self.name),
        }
    }
}

/// Lends the bytes of a packed value.
struct PackedBytes(Slot);

impl AsRef<[u8]> for PackedBytes {
    fn as_ref(&self) -> &[u8] {
        match self.0.form() {
            Form::Open(_) => &[],
            Form::Packed(packed) => &packed.bytes,
        }
    }
}

impl Slot {
    fn new(name: Arc<str>, form: Form) -> Self {
        Self(Arc::new(Record { name, digest: AtomicU64::new(0), form }))
    }

    pub(crate) fn opened(name: Arc<str>, stored: Stored) -> Self {
        Self::new(name, Form::Open(Box::new(stored)))
    }

    pub(crate) fn packed(name: Arc<str>, packed: Packed) -> Self {
        Self::new(name, Form::Packed(packed))
    }

    /// Returns the smallest form of a key.
    pub(crate) fn smallest(name: Arc<str>, stored: Stored) -> Self {
        match Packed::of(&stored) {
            Some(packed) => Self::packed(name, packed),
            None => Self::opened(name, stored),
        }
    }

    #[inline]
    fn form(&self) -> &Form {
        &self.0.form
    }

    pub(crate) fn name(&self) -> &Arc<str> {
        &self.0.name
    }

    pub(super) fn digest(&self) -> u64 {
        self.0.digest.load(Relaxed)
    }

    pub(super) fn set_digest(&self, digest: u64) {
        self.0.digest.store(digest, Relaxed);
    }

    /// Returns a copy of the state, to compute the next version from.
    pub(crate) fn to_stored(&self) -> Stored {
        match self.form() {
            Form::Open(stored) => Stored::clone(stored),
            Form::Packed(packed) => Stored { encoded: self.encoded(), ..packed.unpack(self.name(), self.value()) },
        }
    }

    /// Returns the state unless it is packed. A packed key is settled, and has no recent tombstones.
    pub(crate) fn open(&self) -> Option<&Stored> {
        match self.form() {
            Form::Open(stored) => Some(stored),
            Form::Packed(_) => None,
        }
    }

    pub(crate) fn route(&self) -> &Arc<Route> {
        match self.form() {
            Form::Open(stored) => &stored.codec.route,
            Form::Packed(packed) => &packed.route,
        }
    }

    pub(crate) fn value(&self) -> Value {
        match self.form() {
            Form::Open(stored) => stored.value.clone(),
            Form::Packed(packed) if packed.liveness().deleted => Value::new(NoContent),
            Form::Packed(_) => Value::encoded(self.0.clone()),
        }
    }

    pub(crate) fn liveness(&self) -> Liveness {
        match self.form() {
            Form::Open(stored) => stored.liveness,
            Form::Packed(packed) => packed.liveness(),
        }
    }

    pub(crate) fn version(&self) -> u64 {
        match self.form() {
            Form::Open(stored) => stored.version,
            Form::Packed(packed) => packed.version,
        }
    }

    pub(crate) fn size_bound(&self) -> usize {
        match self.form() {
            Form::Open(stored) => stored.size_bound,
            Form::Packed(packed) => packed.bytes.len(),
        }
    }

    pub(crate) fn horizon(&self) -> i64 {
        match self.form() {
            Form::Open(stored) => stored.retained.horizon,
            Form::Packed(packed) => packed.horizon(),
        }
    }

    pub(crate) fn retained_cost(&self) -> Option<Cost> {
        match self.form() {
            Form::Open(stored) => stored.retained.cost,
            Form::Packed(packed) => packed.cost(),
        }
    }

    pub(crate) fn own(&self) -> Option<OwnChange> {
        match self.form() {
            Form::Open(stored) => stored.own.clone(),
            Form::Packed(packed) => packed.own(|| self.value()),
        }
    }

    /// Returns when this node last changed the key.
    pub(crate) fn own_changed_at(&self) -> Option<Instant> {
        match self.form() {
            Form::Open(stored) => stored.own.as_ref().map(|own| own.last),
            Form::Packed(packed) => packed.own_changed_at(),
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

    /// Returns the encoding, if it is cached.
    pub(crate) fn encoded(&self) -> Option<Encoding> {
        match self.form() {
            Form::Open(stored) => stored.encoded.clone(),
            Form::Packed(packed) => {
                let value = Bytes::from_owner(PackedBytes(self.clone()));
                Some(Encoding { value, old_tombstones: packed.old_tombstones() })
            }
        }
    }

    /// Returns the encoded value if the key is packed, and has neither a delete nor old tombstones.
    pub(crate) fn packed_without_removals(&self) -> Option<Bytes> {
        if self.open().is_some() || self.is_old_delete() {
            return None;
        }
        self.encoded().filter(|encoding| encoding.old_tombstones.is_empty()).map(|encoding| encoding.value)
    }

    /// Returns a pair that carries the value and its old tombstones.
    pub(crate) fn pair(&self) -> Result<ExtendedPair, CodecError> {
        let encoding = match self.encoded() {
            Some(encoding) => encoding,
            None => self.to_stored().encode()?,
        };
        Ok(encoding.into_pair(self.name(), self.route(), self.liveness(), self.horizon(), self.is_old_delete()))
    }

    pub(crate) fn is_old_delete(&self) -> bool {
        match self.form() {
            Form::Open(stored) => stored.is_old_delete(),
            Form::Packed(packed) => packed.liveness().deleted,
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
    #[inline]
    pub(crate) fn entry(&self) -> Option<Entry> {
        match self.form() {
            Form::Open(stored) => {
                (!stored.liveness.deleted).then(|| Entry { value: stored.value.clone(), version: stored.version })
            }
            Form::Packed(packed) => (!packed.liveness().deleted)
                .then(|| Entry { value: Value::encoded(self.0.clone()), version: packed.version }),
        }
    }
}

impl Borrow<str> for Slot {
    #[inline]
    fn borrow(&self) -> &str {
        &self.0.name
    }
}

impl Ord for Slot {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        self.name().cmp(other.name())
    }
}

impl PartialOrd for Slot {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Slot {
    fn eq(&self, other: &Self) -> bool {
        self.name() == other.name()
    }
}

impl Eq for Slot {}
