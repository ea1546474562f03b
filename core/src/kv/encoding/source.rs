//! A decoder that lets last-writer-wins entries keep the bytes that they were decoded from.
//!
//! Serde passes no context to nested types, so the input is published in a thread-local variable. An entry locates its
//! bytes by the address of the field name before them. That name is borrowed from the input even where Serde buffers
//! the data, as it does for `flatten` and for tagged enums.
//!
//! This decoder runs only if a plain one fails, or its result encodes to other bytes. Ties and digests use the kept bytes.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use serde::de::{Deserialize, DeserializeOwned, Error as _, IgnoredAny, MapAccess};
use serde_cbor::de::{EitherLifetime, Read};
use serde_cbor::{Deserializer, Error};

use super::scoped::with_value;
use super::structure::item_len;

thread_local! {
    static CURRENT: Cell<Option<Rc<Source>>> = const { Cell::new(None) };
}

/// What to do with an entry that does not decode.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::kv) enum OnFailure {
    Fail,
    Keep,
}

/// The input that is being decoded.
pub(in crate::kv) struct Source {
    bytes: Box<[u8]>,
    position: Cell<usize>,
    on_failure: OnFailure,
}

/// An entry's value with its writer's encoding.
#[derive(Clone)]
pub(in crate::kv) struct Original<V> {
    pub(in crate::kv) bytes: Arc<[u8]>,
    /// The value, or the reason why this node cannot decode it.
    pub(in crate::kv) decoded: Result<V, Arc<str>>,
}

/// Decodes a value whose entries keep their bytes.
pub(in crate::kv) fn decode<T: DeserializeOwned>(bytes: &[u8], on_failure: OnFailure) -> Result<T, Error> {
    // Damaged or too deeply nested input is refused as a whole, even if the fault is inside an entry.
    serde_cbor::from_slice::<IgnoredAny>(bytes)?;

    let source = Rc::new(Source { bytes: bytes.into(), position: Cell::new(0), on_failure });
    let mut deserializer = Deserializer::new(Reader { source: &source, buffer: Vec::new() });
    let value = with_value(&CURRENT, Some(source.clone()), || T::deserialize(&mut deserializer))?;
    deserializer.end()?;
    Ok(value)
}

impl Source {
    /// Returns the input if [`decode`] is running.
    pub(in crate::kv) fn current() -> Option<Rc<Self>> {
        let source = CURRENT.take()?;
        CURRENT.set(Some(source.clone()));
        Some(source)
    }

    /// Reads the value of `field`, the key that `map` has just returned.
    pub(in crate::kv) fn next_value<'de, V: Deserialize<'de>, A: MapAccess<'de>>(
        &self,
        field: &'de str,
        map: &mut A,
    ) -> Result<Original<V>, A::Error> {
        let start = field.as_bytes().as_ptr_range().end.addr().wrapping_sub(self.bytes.as_ptr().addr());
        let bytes = self.bytes.get(start..).and_then(|rest| rest.get(..item_len(rest)?));
        let bytes = bytes.ok_or_else(|| A::Error::custom("the entry is not part of the input"))?;
        let is_buffered = self.position.get() != start;

        // Maps inside the value need no bytes of their own.
        let decoded = match with_value(&CURRENT, None, || map.next_value()) {
            Err(error) if self.on_failure == OnFailure::Fail => return Err(error),
            // The message may quote the data, so limit its length.
            decoded => decoded.map_err(|error| format!("{:.200}", error.to_string()).into()),
        };

        // After a failure, the reader is somewhere inside the value.
        if !is_buffered {
            self.position.set(start + bytes.len());
        }
        Ok(Original { bytes: bytes.into(), decoded })
    }
}

/// Reads a [`Source`] from its current position.
struct Reader<'de> {
    source: &'de Source,
    /// The chunks of a string of indefinite length.
    buffer: Vec<u8>,
}

impl<'de> Reader<'de> {
    fn take(&self, length: usize) -> Result<&'de [u8], Error> {
        let start = self.source.position.get();
        let bytes = self.source.bytes.get(start..start.saturating_add(length));
        let bytes = bytes.ok_or_else(|| Error::eof(self.offset()))?;
        self.source.position.set(start + length);
        Ok(bytes)
    }
}

impl<'de> Read<'de> for Reader<'de> {
    fn read<'a>(&'a mut self, length: usize) -> Result<EitherLifetime<'a, 'de>, Error> {
        self.take(length).map(EitherLifetime::Long)
    }

    fn read_into(&mut self, target: &mut [u8]) -> Result<(), Error> {
        self.take(target.len()).map(|bytes| target.copy_from_slice(bytes))
    }

    fn next(&mut self) -> Result<Option<u8>, Error> {
        Ok(self.peek()?.inspect(|_| self.discard()))
    }

    fn peek(&mut self) -> Result<Option<u8>, Error> {
        Ok(self.source.bytes.get(self.source.position.get()).copied())
    }

    fn discard(&mut self) {
        self.source.position.set(self.source.position.get() + 1);
    }

    fn offset(&self) -> u64 {
        self.source.position.get() as u64
    }

    fn clear_buffer(&mut self) {
        self.buffer.clear();
    }

    fn read_to_buffer(&mut self, length: usize) -> Result<(), Error> {
        self.take(length).map(|bytes| self.buffer.extend_from_slice(bytes))
    }

    fn take_buffer<'a>(&'a mut self) -> EitherLifetime<'a, 'de> {
        EitherLifetime::Short(&self.buffer)
    }
}
