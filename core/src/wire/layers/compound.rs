//! Compounds: several messages in one packet.
//!
//! `07 ‖ count ‖ count × length (u16, big-endian) ‖ bodies`. Every body starts with its own type byte and must be a
//! plain message. Go also accepts compounds and compressed data inside a compound, although it never sends them.
//! Annulus rejects such parts individually, because nesting lets a small packet cause a large amount of work.
//!
//! Sources: memberlist v0.6.0, util.go, `makeCompoundMessage` and `decodeCompoundMessage`.

use std::ops::Range;

use bytes::{BufMut, Bytes};

use crate::wire::error::WireError;
use crate::wire::kind;

/// Length of the compound header, in bytes.
pub const COMPOUND_HEADER: usize = 2;
/// Overhead per part, in bytes.
pub const COMPOUND_PART: usize = 2;
/// Maximum number of parts in a compound. The count is encoded in one byte.
pub const COMPOUND_MAX_PARTS: usize = 255;
/// Maximum length of a part, which is encoded in two bytes. A longer message is sent in its own packet.
pub const COMPOUND_MAX_PART: usize = u16::MAX as usize;

/// An iterator over the byte ranges of a compound's parts. It ends at the first incomplete part.
#[derive(Debug)]
pub(crate) struct Parts<'a> {
    lengths: &'a [u8],
    /// The byte range from the start of the next part to the end of the compound.
    rest: Range<usize>,
}

impl Parts<'_> {
    /// Returns the number of declared parts not yet yielded. After iteration, this is the number of lost parts.
    pub(crate) fn left(&self) -> usize {
        self.lengths.len() / COMPOUND_PART
    }

    /// Returns a capacity hint: the number of remaining declared parts, capped by the remaining bytes.
    pub(crate) fn at_most(&self) -> usize {
        self.left().min(self.rest.len())
    }
}

impl Iterator for Parts<'_> {
    type Item = Range<usize>;

    fn next(&mut self) -> Option<Range<usize>> {
        let (length, lengths) = self.lengths.split_first_chunk::<COMPOUND_PART>()?;
        let start = self.rest.start;
        let end = start + usize::from(u16::from_be_bytes(*length));
        if end > self.rest.end {
            return None;
        }
        self.lengths = lengths;
        self.rest.start = end;
        Some(start..end)
    }
}

/// Splits a compound, type byte included.
///
/// # Errors
///
/// Returns [`WireError::Truncated`] if the part count or the table of lengths is incomplete.
pub(crate) fn split(bytes: &[u8]) -> Result<Parts<'_>, WireError> {
    let (&[_, count], rest) = bytes.split_first_chunk::<COMPOUND_HEADER>().ok_or(WireError::Truncated)?;
    let table = usize::from(count) * COMPOUND_PART;
    let lengths = rest.get(..table).ok_or(WireError::Truncated)?;
    Ok(Parts { lengths, rest: COMPOUND_HEADER + table..bytes.len() })
}

/// Writes a compound. The caller must pass 1 to 255 parts of at most 65,535 bytes each.
pub(crate) fn write(out: &mut Vec<u8>, parts: &[Bytes]) {
    assert!(parts.len() <= COMPOUND_MAX_PARTS, "the caller splits into compounds");
    out.put_u8(kind::COMPOUND);
    out.put_u8(parts.len() as u8);
    for part in parts {
        out.put_u16(part.len() as u16);
    }
    for part in parts {
        out.put_slice(part);
    }
}

/// Returns the encoded length of a compound of these parts.
pub(crate) fn encoded_len(parts: &[Bytes]) -> usize {
    COMPOUND_HEADER + parts.iter().map(|part| COMPOUND_PART + part.len()).sum::<usize>()
}
