//! A msgpack writer whose output is byte-identical to that of Go peers. See [`msgpack`](super).

use rmp::Marker;

/// Writes msgpack as go-msgpack 2.x does with memberlist's settings.
#[derive(Debug, Default)]
pub(crate) struct Writer(Vec<u8>);

impl Writer {
    /// Starts a message with its type byte.
    pub(crate) fn new(kind: u8) -> Self {
        // Most messages fit.
        let mut bytes = Vec::with_capacity(128);
        bytes.push(kind);
        Self(bytes)
    }

    /// Starts a message after existing bytes.
    pub(crate) fn after(mut bytes: Vec<u8>, kind: u8) -> Self {
        bytes.push(kind);
        Self(bytes)
    }

    /// Returns the bytes written.
    pub(crate) fn into_bytes(self) -> Vec<u8> {
        self.0
    }

    /// Starts a struct of `fields` fields (at most 15).
    pub(crate) fn structure(&mut self, fields: u8) {
        self.0.push(Marker::FixMap(fields).to_u8());
    }

    /// Writes the key of the next value. Keys must be written in ASCII order.
    pub(crate) fn key(&mut self, name: &str) -> &mut Self {
        self.text(name)
    }

    /// Writes a string. An empty one is not encoded as nil.
    pub(crate) fn text(&mut self, text: &str) -> &mut Self {
        self.raw(text.as_bytes());
        self
    }

    /// Writes a byte string. An empty one is encoded as nil, like an unset Go slice.
    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        if bytes.is_empty() {
            self.0.push(Marker::Null.to_u8());
        } else {
            self.raw(bytes);
        }
    }

    /// Writes a Go unsigned integer in its shortest encoding.
    pub(crate) fn uint(&mut self, value: u32) {
        match value {
            0..=0x7f => self.0.push(value as u8),
            0x80..=0xff => self.0.extend([Marker::U8.to_u8(), value as u8]),
            0x100..=0xffff => self.number(Marker::U16, &(value as u16).to_be_bytes()),
            _ => self.number(Marker::U32, &value.to_be_bytes()),
        }
    }

    /// Writes a non-negative Go `int`. Values above 127 use a *signed* 16-, 32- or 64-bit encoding.
    pub(crate) fn int(&mut self, value: usize) {
        let value = i64::try_from(value).unwrap_or(i64::MAX);
        if let Ok(small @ 0..=0x7f) = u8::try_from(value) {
            self.0.push(small);
        } else if let Ok(short) = i16::try_from(value) {
            self.number(Marker::I16, &short.to_be_bytes());
        } else if let Ok(long) = i32::try_from(value) {
            self.number(Marker::I32, &long.to_be_bytes());
        } else {
            self.number(Marker::I64, &value.to_be_bytes());
        }
    }

    /// Writes a boolean.
    pub(crate) fn boolean(&mut self, value: bool) {
        self.0.push(if value { Marker::True } else { Marker::False }.to_u8());
    }

    /// Appends bytes without msgpack encoding.
    pub(crate) fn append(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    fn raw(&mut self, bytes: &[u8]) {
        match bytes.len() {
            len @ 0..=31 => self.0.push(Marker::FixStr(len as u8).to_u8()),
            // The old msgpack format has no str8.
            len @ 32..=0xffff => self.number(Marker::Str16, &(len as u16).to_be_bytes()),
            len => self.number(Marker::Str32, &u32::try_from(len).unwrap_or(u32::MAX).to_be_bytes()),
        }
        self.0.extend_from_slice(bytes);
    }

    fn number(&mut self, marker: Marker, digits: &[u8]) {
        self.0.push(marker.to_u8());
        self.0.extend_from_slice(digits);
    }
}
