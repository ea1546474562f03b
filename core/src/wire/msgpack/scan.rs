//! Finds the type and length of a msgpack value without interpreting it.

use rmp::Marker;

use crate::wire::budget::{Budget, MAX_DEPTH};
use crate::wire::error::WireError;

/// The header of a value: its type, and its length or numeric value.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Head {
    Nil,
    Bool(bool),
    Uint(u64),
    Negative,
    Float,
    Text(usize),
    Binary(usize),
    Extension(usize),
    Array(u64),
    Map(u64),
}

/// Parses the header at the start of `bytes`. Returns it with its length, or `None` if more bytes are needed.
///
/// A number's value is part of its header, but a string's bytes are not.
pub(crate) fn head(bytes: &[u8]) -> Result<Option<(Head, usize)>, WireError> {
    let Some((&first, rest)) = bytes.split_first() else { return Ok(None) };
    let marker = Marker::from_u8(first);
    // The number of bytes after the marker that encode a number, which is either the value itself or its length.
    let width = match marker {
        Marker::U8 | Marker::I8 | Marker::Str8 | Marker::Bin8 | Marker::Ext8 => 1,
        Marker::U16 | Marker::I16 | Marker::Str16 | Marker::Bin16 | Marker::Ext16 | Marker::Array16 | Marker::Map16 => {
            2
        }
        Marker::U32 | Marker::I32 | Marker::F32 | Marker::Str32 | Marker::Bin32 | Marker::Ext32 => 4,
        Marker::Array32 | Marker::Map32 => 4,
        Marker::U64 | Marker::I64 | Marker::F64 => 8,
        _ => 0,
    };
    let Some(digits) = rest.get(..width) else { return Ok(None) };
    let number = digits.iter().fold(0u64, |sum, byte| sum << 8 | u64::from(*byte));
    let signed = |negative: bool| if negative { Head::Negative } else { Head::Uint(number) };
    let len = usize::try_from(number).unwrap_or(usize::MAX);
    let head = match marker {
        Marker::Null => Head::Nil,
        Marker::False => Head::Bool(false),
        Marker::True => Head::Bool(true),
        Marker::FixPos(value) => Head::Uint(value.into()),
        Marker::FixNeg(_) => Head::Negative,
        Marker::U8 | Marker::U16 | Marker::U32 | Marker::U64 => Head::Uint(number),
        Marker::I8 | Marker::I16 | Marker::I32 | Marker::I64 => signed(digits.first().is_some_and(|top| *top >= 0x80)),
        Marker::F32 | Marker::F64 => Head::Float,
        Marker::FixStr(len) => Head::Text(len.into()),
        Marker::Str8 | Marker::Str16 | Marker::Str32 => Head::Text(len),
        Marker::Bin8 | Marker::Bin16 | Marker::Bin32 => Head::Binary(len),
        Marker::FixArray(count) => Head::Array(count.into()),
        Marker::Array16 | Marker::Array32 => Head::Array(number),
        Marker::FixMap(count) => Head::Map(count.into()),
        Marker::Map16 | Marker::Map32 => Head::Map(number),
        // An extension has one more byte, its type.
        Marker::FixExt1 => Head::Extension(2),
        Marker::FixExt2 => Head::Extension(3),
        Marker::FixExt4 => Head::Extension(5),
        Marker::FixExt8 => Head::Extension(9),
        Marker::FixExt16 => Head::Extension(17),
        Marker::Ext8 | Marker::Ext16 | Marker::Ext32 => Head::Extension(len.saturating_add(1)),
        Marker::Reserved => return Err(WireError::WrongType { field: "value" }),
    };
    Ok(Some((head, 1 + width)))
}

/// Incrementally finds the end of a value.
///
/// Scanning resumes where it stopped when more input arrives, so a peer that sends one byte at a time costs no more
/// than one that sends everything at once.
#[derive(Debug)]
pub(crate) struct Scanner {
    at: usize,
    max: usize,
    /// The number of values still expected at each nesting level. Initially one value is expected at the starting
    /// level: the value being scanned.
    open: [u64; MAX_DEPTH + 1],
    level: usize,
}

impl Scanner {
    /// Creates a scanner for a value of at most `max` bytes that is nested `depth` containers deep.
    pub(crate) fn new(max: usize, depth: usize) -> Self {
        let mut open = [0; MAX_DEPTH + 1];
        let level = depth.min(MAX_DEPTH);
        open[level] = 1;
        Self { at: 0, max, open, level }
    }

    /// Returns the number of bytes scanned.
    pub(crate) fn position(&self) -> usize {
        self.at
    }

    /// Returns the length of the value, or `None` if more bytes are needed. `bytes` must start at the value and extend
    /// the input of earlier calls.
    pub(crate) fn scan(&mut self, bytes: &[u8], budget: &mut Budget) -> Result<Option<usize>, WireError> {
        while let Some(missing) = self.open.get_mut(self.level) {
            if *missing == 0 {
                // All values at this nesting level have been scanned, so continue with the enclosing level. Levels
                // outside the one where scanning started expect no values, so the loop passes through them and ends at
                // level 0.
                let Some(outer) = self.level.checked_sub(1) else { break };
                self.level = outer;
                continue;
            }
            let Some((head, taken)) = head(bytes.get(self.at..).unwrap_or_default())? else { return Ok(None) };
            budget.item()?;
            *missing -= 1;
            self.at += taken;
            let (body, inner) = match head {
                Head::Text(len) | Head::Binary(len) | Head::Extension(len) => (len, None),
                Head::Array(count) => (0, Some(count)),
                Head::Map(count) => (0, Some(count * 2)),
                Head::Nil | Head::Bool(_) | Head::Uint(_) | Head::Negative | Head::Float => (0, None),
            };
            // Each inner value takes at least one byte, so an impossible count is rejected without waiting for data.
            let least = (self.at as u64).saturating_add(body as u64).saturating_add(inner.unwrap_or(0));
            if least > self.max as u64 {
                return Err(WireError::TooLong { field: "value", len: least, max: self.max as u64 });
            }
            self.at += body;
            if let Some(count) = inner {
                self.level += 1;
                *self.open.get_mut(self.level).ok_or(WireError::TooDeep)? = count;
            }
        }
        // The last string may extend past the available input.
        Ok((self.at <= bytes.len()).then_some(self.at))
    }
}
