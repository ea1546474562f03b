//! Field-by-field protobuf parsing that preserves unknown fields.
//!
//! dskit adds fields to the ring from time to time. A node must forward fields that it does not know, or they are lost
//! as soon as an older node gossips the entry. A generated decoder would drop them. Groups are rejected: `ring.proto`
//! has none, and they are the only construct that nests without a length.

use std::collections::BTreeMap;

/// The protobuf fields of a message that this version does not recognise.
///
/// Fields are stored by number, and repeated occurrences keep their order. The bytes are canonical, regardless of the
/// sender's field order or varint padding.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct UnknownFields(BTreeMap<u32, Vec<u8>>);

impl UnknownFields {
    pub(super) const NONE: Self = Self(BTreeMap::new());

    /// Returns `true` if there are no unknown fields.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the encoded size, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.0.values().map(Vec::len).sum()
    }

    /// Returns the encoded fields in field number order.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        self.0.values().flatten().copied().collect()
    }

    /// Joins `other` into `self` and returns the change, if any. For each field, the longer encoding wins, and among
    /// equal lengths the greater one. The rule is arbitrary, but as a maximum it is independent of order.
    ///
    /// Use this for messages without a version, such as a ring. An instance's entry has a version, so a newer entry
    /// replaces its unknown fields as a whole.
    pub fn join(&mut self, other: &Self) -> Option<Self> {
        if other.is_empty() {
            return None;
        }
        let rank = |bytes: &Vec<u8>| (bytes.len(), bytes.clone());
        let newer = |(tag, theirs): &(&u32, &Vec<u8>)| self.0.get(tag).is_none_or(|ours| rank(theirs) > rank(ours));
        let change: BTreeMap<u32, Vec<u8>> =
            other.0.iter().filter(newer).map(|(tag, bytes)| (*tag, bytes.clone())).collect();
        self.0.extend(change.iter().map(|(tag, bytes)| (*tag, bytes.clone())));
        (!change.is_empty()).then_some(Self(change))
    }

    /// Returns the last occurrence of a field, which is the value of a scalar.
    pub(super) fn last(&self, tag: u32) -> Option<Payload<'_>> {
        let mut bytes = self.0.get(&tag)?.as_slice();
        std::iter::from_fn(|| Field::next(&mut bytes).ok()?).last().map(|field| field.payload)
    }

    /// Replaces a field with a number, or removes it.
    pub(super) fn set_number(&mut self, tag: u32, number: Option<u64>) {
        self.0.remove(&tag);
        if let Some(number) = number {
            Field { tag, payload: Payload::Varint(number) }.write(self.0.entry(tag).or_default());
        }
    }

    /// Adds a field. Fails if the total size then exceeds `most` bytes.
    pub(super) fn keep(&mut self, field: &Field<'_>, most: usize) -> Result<(), String> {
        field.write(self.0.entry(field.tag).or_default());
        if self.size() > most {
            return Err(format!("a message has more than {most} bytes of unknown fields"));
        }
        Ok(())
    }
}

/// One field of a message.
pub(super) struct Field<'a> {
    pub(super) tag: u32,
    pub(super) payload: Payload<'a>,
}

/// The content of a field, by wire type.
pub(super) enum Payload<'a> {
    Varint(u64),
    Fixed64(&'a [u8]),
    Bytes(&'a [u8]),
    Fixed32(&'a [u8]),
}

impl<'a> Field<'a> {
    /// Consumes the next field of a message, or returns `None` at its end.
    #[inline(always)]
    pub(super) fn next(message: &mut &'a [u8]) -> Result<Option<Self>, String> {
        if message.is_empty() {
            return Ok(None);
        }
        let key = take_varint(message)?;
        let tag = u32::try_from(key >> 3).ok().filter(|tag| (1..1 << 29).contains(tag));
        let tag = tag.ok_or_else(|| format!("invalid protobuf field number {}", key >> 3))?;
        let payload = match key & 7 {
            0 => Payload::Varint(take_varint(message)?),
            1 => Payload::Fixed64(take(message, 8)?),
            2 => {
                let length = take_varint(message)?;
                Payload::Bytes(take(message, length)?)
            }
            5 => Payload::Fixed32(take(message, 4)?),
            other => return Err(format!("unsupported protobuf wire type {other}")),
        };
        Ok(Some(Self { tag, payload }))
    }

    /// Appends the field in its shortest form.
    fn write(&self, out: &mut Vec<u8>) {
        let (wire_type, bytes) = match &self.payload {
            Payload::Varint(_) => (0, &[][..]),
            Payload::Fixed64(bytes) => (1, *bytes),
            Payload::Bytes(bytes) => (2, *bytes),
            Payload::Fixed32(bytes) => (5, *bytes),
        };
        put_varint(out, u64::from(self.tag) << 3 | wire_type);
        match &self.payload {
            Payload::Varint(value) => put_varint(out, *value),
            Payload::Bytes(bytes) => put_varint(out, bytes.len() as u64),
            Payload::Fixed64(_) | Payload::Fixed32(_) => {}
        }
        out.extend_from_slice(bytes);
    }
}

/// Appends a varint.
#[inline]
pub(super) fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Appends a length-delimited field.
pub(super) fn put_bytes(out: &mut Vec<u8>, tag: u32, bytes: &[u8]) {
    put_varint(out, u64::from(tag) << 3 | 2);
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Returns the encoded size of a varint: one byte per seven bits.
pub(super) const fn size_of_varint(value: u64) -> usize {
    (70 - (value | 1).leading_zeros() as usize) / 7
}

#[inline]
pub(super) fn take_varint(bytes: &mut &[u8]) -> Result<u64, String> {
    // Fast path for field keys and most lengths.
    if let [small @ ..0x80, rest @ ..] = *bytes {
        *bytes = rest;
        return Ok(u64::from(*small));
    }
    take_long_varint(bytes)
}

fn take_long_varint(bytes: &mut &[u8]) -> Result<u64, String> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let (byte, rest) = bytes.split_first().ok_or("a varint is truncated")?;
        *bytes = rest;
        // Only one bit of the tenth byte fits in 64 bits.
        if shift == 63 && *byte > 1 {
            break;
        }
        value |= u64::from(byte & 0x7F) << shift;
        if byte & 0x80 == 0 {
            return Ok(value);
        }
    }
    Err("a varint has more than 64 bits".to_owned())
}

#[inline]
fn take<'a>(bytes: &mut &'a [u8], length: u64) -> Result<&'a [u8], String> {
    let length = usize::try_from(length).unwrap_or(usize::MAX);
    let (field, rest) = bytes.split_at_checked(length).ok_or("a field is truncated")?;
    *bytes = rest;
    Ok(field)
}
