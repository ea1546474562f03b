//! A small msgpack reader for memberlist's fixed structs. The writer is in [`write`](self::write).
//!
//! Go peers write the *old* msgpack format: strings and byte strings share the "raw" type, there is no str8 or bin, and
//! map keys are the Go field names in ASCII order. The writer does the same. The reader also accepts:
//!
//! * str8, bin and any integer encoding
//! * maps in any order and with unknown keys
//! * a struct as an array of its fields, in Go's declaration order
//! * a byte string as an array of numbers
//! * nil for any zero value
//!
//! Sources: msgpack, spec-old.md; memberlist v0.6.0, util.go, `encode` and `decode`, over hashicorp/go-msgpack v2.1.5.
//!
//! There is no generic value tree. [`Reader::structure`] passes each field name to the caller, which reads the value.

pub(super) mod scan;
pub(super) mod write;

use std::borrow::Cow;

use self::scan::{Head, Scanner, head};
use super::budget::Budget;
use super::error::WireError;
use super::message::{NodeName, WireIp};

/// Maximum number of fields in a message. The largest real message has eight.
const MAX_FIELDS: u64 = 16;
/// Maximum key length. The protocol's longest key has twelve bytes.
const MAX_KEY: usize = 255;
/// Maximum number of bytes read for an IP address. This exceeds the longest valid address (16 bytes), so that
/// `BadAddress` can report the actual length of an invalid one.
const MAX_ADDRESS: usize = 255;
/// Longest node name, in bytes.
pub(super) const MAX_NAME: usize = 255;

/// Reads consecutive msgpack values from a complete buffer.
#[derive(Debug)]
pub(super) struct Reader<'a, 'b> {
    rest: &'a [u8],
    budget: &'b mut Budget,
    /// The field that is being read, for errors.
    field: &'static str,
    /// The total length of the input.
    len: usize,
    /// The offset of the value that is being read, for error reports.
    value_at: usize,
}

impl<'a, 'b> Reader<'a, 'b> {
    /// Creates a reader. `what` names the message in errors that concern no particular field.
    pub(super) fn new(bytes: &'a [u8], budget: &'b mut Budget, what: &'static str) -> Self {
        Self { rest: bytes, budget, field: what, len: bytes.len(), value_at: 0 }
    }

    /// Returns the number of bytes read.
    pub(super) fn position(&self) -> usize {
        self.len - self.rest.len()
    }

    /// Reads a struct. Calls `visit` with the name of each field present, and `visit` must read exactly one value.
    ///
    /// `fields` lists the names in Go's declaration order, for peers that send an array. Unknown keys are skipped. If a
    /// key is repeated, `visit` is called again, so the last value wins.
    pub(super) fn structure(
        &mut self,
        fields: &[&'static str],
        visit: impl FnMut(&mut Self, &'static str) -> Result<(), WireError>,
    ) -> Result<(), WireError> {
        let read = self.fields(fields, visit);
        read.map_err(|error| self.budget.stopped(self.value_at, error))
    }

    fn fields(
        &mut self,
        fields: &[&'static str],
        mut visit: impl FnMut(&mut Self, &'static str) -> Result<(), WireError>,
    ) -> Result<(), WireError> {
        let what = self.field;
        let (count, keyed) = match self.head()? {
            Head::Nil => return Ok(()),
            Head::Map(count) => (count, true),
            Head::Array(count) => (count, false),
            _ => return Err(self.wrong_type()),
        };
        if count > MAX_FIELDS {
            return Err(WireError::TooLong { field: what, len: count, max: MAX_FIELDS });
        }
        let mut positions = fields.iter();
        for _ in 0..count {
            self.field = what;
            let field = if keyed {
                let key = self.text(MAX_KEY)?;
                fields.iter().find(|field| field.as_bytes() == key)
            } else {
                positions.next()
            };
            match field {
                Some(field) => {
                    self.field = field;
                    visit(self, field)?;
                }
                None => self.skip()?,
            }
        }
        Ok(())
    }

    /// Skips one value inside a message.
    pub(super) fn skip(&mut self) -> Result<(), WireError> {
        self.value_at = self.position();
        let len = Scanner::new(usize::MAX, 1).scan(self.rest, self.budget)?.ok_or(WireError::Truncated)?;
        self.take(len)?;
        Ok(())
    }

    /// Reads an integer from 0 to `max`.
    pub(super) fn uint(&mut self, max: u64) -> Result<u64, WireError> {
        match self.head()? {
            Head::Nil => Ok(0),
            Head::Uint(value) if value <= max => Ok(value),
            Head::Uint(_) | Head::Negative => Err(WireError::OutOfRange { field: self.field }),
            _ => Err(self.wrong_type()),
        }
    }

    /// Reads a `u16`.
    pub(super) fn uint16(&mut self) -> Result<u16, WireError> {
        Ok(self.uint(u16::MAX.into())? as u16)
    }

    /// Reads a `u32`.
    pub(super) fn uint32(&mut self) -> Result<u32, WireError> {
        Ok(self.uint(u32::MAX.into())? as u32)
    }

    /// Reads any integer. Returns `None` if it is negative.
    pub(super) fn integer(&mut self) -> Result<Option<u64>, WireError> {
        match self.head()? {
            Head::Nil => Ok(Some(0)),
            Head::Uint(value) => Ok(Some(value)),
            Head::Negative => Ok(None),
            _ => Err(self.wrong_type()),
        }
    }

    /// Reads a length of at most `max`. Unlike `uint`, this includes the rejected number in the error.
    pub(super) fn length(&mut self, max: usize) -> Result<usize, WireError> {
        let len = self.uint(i64::MAX as u64)?;
        match usize::try_from(len) {
            Ok(len) if len <= max => Ok(len),
            _ => Err(WireError::TooLong { field: self.field, len, max: max as u64 }),
        }
    }

    /// Reads a boolean. Like Go, also accepts 0 and 1.
    pub(super) fn boolean(&mut self) -> Result<bool, WireError> {
        match self.head()? {
            Head::Nil => Ok(false),
            Head::Bool(value) => Ok(value),
            Head::Uint(value @ 0..=1) => Ok(value == 1),
            _ => Err(self.wrong_type()),
        }
    }

    /// Reads and copies a byte string of at most `max` bytes, in any of its encodings.
    pub(super) fn bytes(&mut self, max: usize) -> Result<Vec<u8>, WireError> {
        match self.byte_string(max)? {
            Cow::Borrowed(bytes) => {
                self.budget.bytes(bytes.len())?;
                Ok(bytes.to_vec())
            }
            Cow::Owned(bytes) => Ok(bytes),
        }
    }

    /// Reads a byte string of at most `max` bytes, borrowing it if it is contiguous.
    pub(super) fn byte_string(&mut self, max: usize) -> Result<Cow<'a, [u8]>, WireError> {
        match self.head()? {
            Head::Nil => Ok(Cow::Borrowed(&[])),
            Head::Text(len) | Head::Binary(len) => Ok(Cow::Borrowed(self.take_at_most(len, max)?)),
            Head::Array(count) => {
                if count > max as u64 {
                    return Err(WireError::TooLong { field: self.field, len: count, max: max as u64 });
                }
                // Do not preallocate: the count is untrusted.
                let mut bytes = Vec::new();
                for _ in 0..count {
                    self.budget.bytes(1)?;
                    bytes.push(self.uint(u8::MAX.into())? as u8);
                }
                Ok(Cow::Owned(bytes))
            }
            _ => Err(self.wrong_type()),
        }
    }

    /// Borrows a raw or bin string. It is not copied, so its length needs no limit.
    pub(super) fn borrowed(&mut self) -> Result<&'a [u8], WireError> {
        self.text(usize::MAX)
    }

    /// Reads a node name. Control characters are rejected, because names are printed in many places.
    pub(super) fn name(&mut self) -> Result<NodeName, WireError> {
        let name = self.string(MAX_NAME)?;
        if name.chars().any(char::is_control) {
            return Err(WireError::NotPrintable { field: self.field });
        }
        Ok(NodeName::from(name))
    }

    /// Reads the name of a message's sender, and returns the empty name if it is invalid. This is not an error, because
    /// Go accepts names that [`Self::name`] rejects, and reports from such members are still valid.
    pub(super) fn sender_name(&mut self) -> Result<NodeName, WireError> {
        let name = std::str::from_utf8(self.borrowed()?).unwrap_or_default();
        let name = if name.len() > MAX_NAME || name.chars().any(char::is_control) { "" } else { name };
        self.budget.bytes(name.len())?;
        Ok(NodeName::from(name))
    }

    /// Reads UTF-8 text of at most `max` bytes.
    pub(super) fn string(&mut self, max: usize) -> Result<&'a str, WireError> {
        let text = std::str::from_utf8(self.text(max)?).map_err(|_| WireError::NotUtf8 { field: self.field })?;
        self.budget.bytes(text.len())?;
        Ok(text)
    }

    /// Reads an IP address of 0, 4 or 16 bytes without canonicalizing it.
    pub(super) fn address(&mut self) -> Result<WireIp, WireError> {
        let bytes = self.byte_string(MAX_ADDRESS)?;
        WireIp::from_slice(&bytes).ok_or(WireError::BadAddress { field: self.field, len: bytes.len() })
    }

    fn text(&mut self, max: usize) -> Result<&'a [u8], WireError> {
        match self.head()? {
            Head::Nil => Ok(&[]),
            Head::Text(len) | Head::Binary(len) => self.take_at_most(len, max),
            _ => Err(self.wrong_type()),
        }
    }

    fn head(&mut self) -> Result<Head, WireError> {
        self.value_at = self.position();
        let (head, taken) = head(self.rest)?.ok_or(WireError::Truncated)?;
        self.budget.item()?;
        self.take(taken)?;
        Ok(head)
    }

    fn take_at_most(&mut self, len: usize, max: usize) -> Result<&'a [u8], WireError> {
        if len > max {
            return Err(WireError::TooLong { field: self.field, len: len as u64, max: max as u64 });
        }
        self.take(len)
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], WireError> {
        let (taken, rest) = self.rest.split_at_checked(len).ok_or(WireError::Truncated)?;
        self.rest = rest;
        Ok(taken)
    }

    fn wrong_type(&self) -> WireError {
        WireError::WrongType { field: self.field }
    }
}

#[cfg(test)]
mod tests;
