//! The reader for all text that people supply in files or on standard input.
//!
//! It reads a bounded number of bytes, and accepts UTF-8 with or without a byte order mark (BOM), and UTF-16 with one.
//! Windows editors add the mark, and PowerShell's `>` writes UTF-16. Errors never quote the text, which may be a secret.
//! The caller opens the source and names it in the error message.

use std::borrow::Cow;
use std::fmt;
use std::io::{self, Read};

/// Maximum size of a file that holds one token, password or key.
pub const MAX_SECRET_BYTES: u64 = 64 << 10;

/// Maximum size of a PEM file. A bundle of all public certificate authorities takes about 250 KiB.
pub const MAX_PEM_BYTES: u64 = 16 << 20;

const BOM: char = '\u{feff}';

/// Why a text could not be read. The messages are written to follow `cannot read NAME: `.
#[derive(Debug, thiserror::Error)]
pub enum TextError {
    /// The source could not be opened or read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The path is a directory, pipe or device.
    #[error("it is not a regular file")]
    NotAFile,
    /// The source has more than this many bytes.
    #[error("it is larger than the limit of {}", Size(*.0))]
    TooLarge(u64),
    /// The bytes are not UTF-8, and have no byte order mark of UTF-16.
    #[error("line {line} is not UTF-8; save the text as UTF-8")]
    NotUtf8 {
        /// The line of the first invalid byte, counted from 1.
        line: usize,
    },
    /// The bytes are in the named encoding, which is not supported.
    #[error("it is {0}; save the text as UTF-8")]
    Encoding(&'static str),
    /// The text contains a NUL character, as partly written files often do.
    #[error("line {line}: contains a NUL character; the file is damaged or is not text")]
    Nul {
        /// The line of the first NUL, counted from 1.
        line: usize,
    },
}

impl TextError {
    /// Returns `true` if the file does not exist.
    #[must_use]
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Io(error) if error.kind() == io::ErrorKind::NotFound)
    }
}

/// Displays a number of bytes in the largest unit that divides it.
#[derive(Clone, Copy, Debug)]
pub struct Size(pub u64);

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.trailing_zeros() {
            20..64 => write!(f, "{} MiB", self.0 >> 20),
            10..20 => write!(f, "{} KiB", self.0 >> 10),
            _ => write!(f, "{} bytes", self.0),
        }
    }
}

/// Reads and [decodes](decode) a text of at most `limit` bytes.
///
/// # Errors
/// As [`read_bytes`] and [`decode`].
pub fn read(source: impl Read, limit: u64) -> Result<String, TextError> {
    decode(&read_bytes(source, limit)?).map(Cow::into_owned)
}

/// Reads at most `limit` bytes, without decoding them.
///
/// # Errors
/// Fails if reading fails, or as soon as the source exceeds the limit.
pub fn read_bytes(source: impl Read, limit: u64) -> Result<Vec<u8>, TextError> {
    let mut bytes = Vec::new();
    source.take(limit.saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > limit { Err(TextError::TooLarge(limit)) } else { Ok(bytes) }
}

/// Decodes a text and removes its byte order mark. Line ends are not changed.
///
/// # Errors
/// Fails if the bytes are not text in a supported encoding.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, TextError> {
    let line_at = |bytes: &[u8], offset| bytes.iter().take(offset).filter(|byte| **byte == b'\n').count() + 1;
    let text = match from_utf16(bytes)? {
        Some(text) => Cow::Owned(text),
        None => match std::str::from_utf8(bytes) {
            Ok(text) => Cow::Borrowed(text.trim_start_matches(BOM)),
            Err(error) => return Err(TextError::NotUtf8 { line: line_at(bytes, error.valid_up_to()) }),
        },
    };
    match text.find('\0') {
        Some(offset) => Err(TextError::Nul { line: line_at(text.as_bytes(), offset) }),
        None => Ok(text),
    }
}

/// Decodes a PEM file. Unlike [`decode`], this accepts any bytes between the PEM blocks, because tools write comments
/// there in the local encoding. It also removes the byte order marks of concatenated files, each of which would hide
/// the next block from the parser.
///
/// # Errors
/// Fails if the file is in an unsupported encoding.
pub fn decode_pem(bytes: &[u8]) -> Result<String, TextError> {
    Ok(from_utf16(bytes)?.map_or_else(|| String::from_utf8_lossy(bytes), Cow::Owned).replace(BOM, ""))
}

/// Checks the first four bytes of a text.
///
/// # Errors
/// Fails if they belong to an unsupported Unicode encoding.
pub const fn check_encoding(start: &[u8]) -> Result<(), TextError> {
    match start {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Err(TextError::Encoding("UTF-32")),
        [1..=127, 0, 1..=127, 0, ..] | [0, 1..=127, 0, 1..=127, ..] => {
            Err(TextError::Encoding("UTF-16 without a byte order mark"))
        }
        _ => Ok(()),
    }
}

/// The number of bytes that [`packing`] needs.
pub const SIGNATURE_BYTES: usize = 262;

/// Returns the name of the compression or archive format of a file with this start.
#[must_use]
pub fn packing(start: &[u8]) -> Option<&'static str> {
    match start {
        [0x1f, 0x8b, ..] => Some("gzip"),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => Some("zstd"),
        [0xfd, b'7', b'z', b'X', b'Z', ..] => Some("xz"),
        [b'B', b'Z', b'h', ..] => Some("bzip2"),
        [b'P', b'K', 3, 4, ..] => Some("zip"),
        _ if start.get(256..SIGNATURE_BYTES) == Some(b"\0ustar") => Some("tar"),
        _ => None,
    }
}

/// Decodes UTF-16 with a byte order mark. Returns `None` if the bytes look like neither UTF-16 nor UTF-32.
fn from_utf16(bytes: &[u8]) -> Result<Option<String>, TextError> {
    check_encoding(bytes)?;
    let (unit, rest): (fn([u8; 2]) -> u16, _) = match bytes {
        [0xff, 0xfe, rest @ ..] => (u16::from_le_bytes, rest),
        [0xfe, 0xff, rest @ ..] => (u16::from_be_bytes, rest),
        _ => return Ok(None),
    };
    let (pairs, odd) = rest.as_chunks::<2>();
    match char::decode_utf16(pairs.iter().copied().map(unit)).collect::<Result<String, _>>() {
        Ok(text) if odd.is_empty() => Ok(Some(text.trim_start_matches(BOM).to_owned())),
        _ => Err(TextError::Encoding("incomplete or damaged UTF-16")),
    }
}

#[cfg(test)]
mod tests;
