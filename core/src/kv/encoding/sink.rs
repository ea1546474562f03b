//! An encoder that lets last-writer-wins entries write bytes that are already encoded.
//!
//! Serde has no raw values. An entry therefore leaves its bytes in a thread-local variable and serialises a null, which
//! the writer replaces.

use std::any::type_name;
use std::cell::Cell;
use std::sync::Arc;

use serde::{Serialize, Serializer};
use serde_cbor::Error;
use serde_cbor::ser::Write;

use super::source::Original;
use super::structure::path_to;
use crate::kv::value::Undecodable;

const NULL: u8 = 0xf6;

/// Enough for a small value, whose buffer would otherwise grow several times.
pub(in crate::kv) const FIRST_CAPACITY: usize = 256;

thread_local! {
    static PENDING: Cell<Option<Original<()>>> = const { Cell::new(None) };
}

#[derive(Default)]
struct Sink {
    bytes: Vec<u8>,
    first_failure: Option<Failure>,
    failures: usize,
}

/// An undecodable entry in the output.
struct Failure {
    offset: usize,
    reason: Arc<str>,
}

impl Sink {
    fn of(value: &impl Serialize, capacity: usize) -> Result<Self, Error> {
        let mut serializer =
            serde_cbor::Serializer::new(Self { bytes: Vec::with_capacity(capacity), ..Self::default() });
        value.serialize(&mut serializer)?;
        Ok(serializer.into_inner())
    }

    fn write_null(&mut self) {
        let Some(Original { bytes, decoded }) = PENDING.take() else { return self.bytes.push(NULL) };
        if let Err(reason) = decoded {
            self.first_failure.get_or_insert(Failure { offset: self.bytes.len(), reason });
            self.failures += 1;
        }
        self.bytes.extend_from_slice(&bytes);
    }
}

impl Write for Sink {
    type Error = Error;

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> Result<(), Error> {
        match bytes {
            [NULL] => self.write_null(),
            _ => self.bytes.extend_from_slice(bytes),
        }
        Ok(())
    }
}

/// Encodes a value. Entries that kept their bytes are copied unchanged.
pub(in crate::kv) fn encode(value: &impl Serialize) -> Result<Vec<u8>, Error> {
    Sink::of(value, FIRST_CAPACITY).map(|sink| sink.bytes)
}

/// Returns `true` if the value's encoding is exactly `bytes`.
pub(in crate::kv) fn encodes_to(value: &impl Serialize, bytes: &[u8]) -> bool {
    Sink::of(value, bytes.len()).is_ok_and(|sink| sink.bytes == bytes)
}

/// Finds the undecodable entries of a value, at any depth.
pub(in crate::kv) fn find_undecodable<T: Serialize>(value: &T) -> Option<Undecodable> {
    let sink = Sink::of(value, 0).ok()?;
    let Failure { offset, reason } = sink.first_failure?;
    Some(Undecodable { entry: path_to(&sink.bytes, offset), reason, count: sink.failures })
}

/// Returns `true` if `S` is the serializer of [`encode`]. A borrowed type has no `TypeId`, so this compares names.
pub(in crate::kv) fn accepts_bytes<S: Serializer>() -> bool {
    type_name::<S>() == type_name::<&mut serde_cbor::Serializer<Sink>>()
}

/// Writes an entry's bytes to a serializer for which [`accepts_bytes`] is `true`.
pub(in crate::kv) fn write_bytes<S: Serializer>(serializer: S, entry: Original<()>) -> Result<S::Ok, S::Error> {
    PENDING.set(Some(entry));
    serializer.serialize_unit()
}
