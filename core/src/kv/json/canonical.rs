//! Converts any serde input to the CBOR that its [`serde_json::Value`] would encode to.
//!
//! The bytes must be identical, because replicas compare digests of them. Object keys are therefore sorted, the last of
//! duplicate keys wins, and all lengths are definite and minimal.

use std::fmt;
use std::ops::Range;

use serde::Serialize;
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Unexpected, Visitor};
use smallvec::SmallVec;

use crate::kv::encoding::structure::{ARRAY, MAP, TEXT, split_head};

/// Appends one value to a buffer.
pub(super) struct Canonical<'a> {
    out: &'a mut Vec<u8>,
}

impl<'a> Canonical<'a> {
    pub(super) const fn value(out: &'a mut Vec<u8>) -> Self {
        Self { out }
    }

    fn scalar<E: Error>(self, value: impl Serialize) -> Result<(), E> {
        serde_cbor::to_writer(self.out, &value).map_err(E::custom)
    }

    /// Reserves one byte for the CBOR head (type and length) of an array or map whose length is not known yet. Returns
    /// the byte's offset.
    fn open(&mut self) -> usize {
        self.out.push(0);
        self.out.len() - 1
    }

    /// Replaces the reserved byte with the head.
    fn close<E: Error>(self, offset: usize, major: u8, length: usize) -> Result<(), E> {
        if length < 24 {
            self.out[offset] = major << 5 | length as u8;
        } else {
            // A head is encoded like an unsigned integer, apart from the major type.
            let mut head = serde_cbor::to_vec(&length).map_err(E::custom)?;
            head[0] |= major << 5;
            self.out.splice(offset..=offset, head);
        }
        Ok(())
    }

    fn position<E: Error>(&self) -> Result<u32, E> {
        u32::try_from(self.out.len()).map_err(E::custom)
    }
}

impl<'de> DeserializeSeed<'de> for Canonical<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Canonical<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any valid JSON value")
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        self.scalar(())
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<(), E> {
        self.scalar(value)
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<(), E> {
        self.scalar(value)
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<(), E> {
        self.scalar(value)
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<(), E> {
        self.scalar(value.is_finite().then_some(value))
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<(), E> {
        self.scalar(value)
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<(), A::Error> {
        let head = self.open();
        let mut length = 0;
        while items.next_element_seed(Canonical::value(self.out))?.is_some() {
            length += 1;
        }
        self.close(head, ARRAY, length)
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<(), A::Error> {
        let head = self.open();
        let mut entries = SmallVec::<[Range<u32>; 8]>::new();
        let mut start = self.position::<A::Error>()?;
        while map.next_key_seed(Canonical::value(self.out))?.is_some() {
            if self.out.get(start as usize).is_none_or(|first| first >> 5 != TEXT) {
                return Err(Error::invalid_type(Unexpected::Other("a key of another type"), &"a string key"));
            }
            map.next_value_seed(Canonical::value(self.out))?;
            let end = self.position::<A::Error>()?;
            entries.push(start..end);
            start = end;
        }
        let out = self.out.as_slice();
        let bytes = |entry: &Range<u32>| &out[entry.start as usize..entry.end as usize];
        let key =
            |entry: &Range<u32>| split_head(bytes(entry)).and_then(|(head, rest)| rest.get(..head.argument as usize));
        if !entries.is_sorted_by(|one, next| key(one) < key(next)) {
            // Among duplicate keys, sort the last occurrence first, so that `dedup_by` keeps it.
            entries.sort_unstable_by(|one, other| key(one).cmp(&key(other)).then(other.start.cmp(&one.start)));
            entries.dedup_by(|one, other| key(one) == key(other));
            let mut sorted = Vec::with_capacity(out.len() - head);
            entries.iter().for_each(|entry| sorted.extend_from_slice(bytes(entry)));
            self.out.truncate(head + 1);
            self.out.extend_from_slice(&sorted);
        }
        self.close(head, MAP, entries.len())
    }
}
