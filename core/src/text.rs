//! The reader for all text that people supply in files or on standard input.
//!
//! It reads a bounded number of bytes, and accepts UTF-8 with or without a byte order mark (BOM), and UTF-16 with one.
//! Windows editors add the mark, and PowerShell's `>` writes UTF-16. Errors never quote the text, which may be a secret.
//! The caller opens the source and names it in the error message.

use std::borrow::Cow;
use std::fmt;
use std::io::{self, Read};

use encoding_rs::{Encoding, UTF_8};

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
    /// The bytes have the byte order mark of UTF-16, but are not valid in that encoding.
    #[error("it is incomplete or damaged UTF-16; save the text as UTF-8")]
    DamagedUtf16,
    /// A certificate or key is not text in a supported encoding.
    #[error("it is not PEM, but a binary format such as DER, or UTF-32, or UTF-16 without a byte order mark")]
    NotPem,
    /// The text contains a NUL character, as partly written files and those in other Unicode encodings do.
    #[error(
        "line {line}: contains a NUL character; the file is damaged, or is not text, or is UTF-32 or UTF-16 without a \
         byte order mark. Save the text as UTF-8"
    )]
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
    let decoded = Decoded::new(bytes);
    decoded.check_nul()?;
    match decoded {
        Decoded { is_malformed: false, text, .. } => Ok(text),
        Decoded { is_utf16: true, .. } => Err(TextError::DamagedUtf16),
        Decoded { .. } => Err(TextError::NotUtf8 { line: line_at(bytes, Encoding::utf8_valid_up_to(bytes)) }),
    }
}

/// Decodes a PEM file. Unlike [`decode`], this accepts any bytes between the PEM blocks, because tools write comments
/// there in the local encoding. It also removes the byte order marks of concatenated files, each of which would hide
/// the next block from the parser.
///
/// # Errors
/// Fails if the file is in an unsupported encoding.
pub fn decode_pem(bytes: &[u8]) -> Result<String, TextError> {
    let decoded = Decoded::new(bytes);
    if decoded.text.contains('\0') && !decoded.text.contains("-----BEGIN") {
        return Err(TextError::NotPem);
    }
    if decoded.is_utf16 && decoded.is_malformed {
        return Err(TextError::DamagedUtf16);
    }
    Ok(decoded.text.replace(BOM, ""))
}

/// Returns `true` if a text with this start is UTF-16, and `false` if it is UTF-8. The start may end within a character.
///
/// # Errors
/// Fails if the start contains a NUL character.
pub fn is_utf16(start: &[u8]) -> Result<bool, TextError> {
    let decoded = Decoded::new(start);
    decoded.check_nul()?;
    Ok(decoded.is_utf16)
}

/// Bytes that were decoded as their byte order mark says, or as UTF-8 if they have none.
struct Decoded<'a> {
    /// The text without the mark, with U+FFFD in place of invalid bytes.
    text: Cow<'a, str>,
    is_utf16: bool,
    is_malformed: bool,
}

impl<'a> Decoded<'a> {
    fn new(bytes: &'a [u8]) -> Self {
        let (mut text, encoding, is_malformed) = UTF_8.decode(bytes);
        // A tool that converts a marked file can add a second mark.
        if text.starts_with(BOM) {
            text = Cow::Owned(text.trim_start_matches(BOM).to_owned());
        }
        Self { text, is_utf16: encoding != UTF_8, is_malformed }
    }

    fn check_nul(&self) -> Result<(), TextError> {
        let line = self.text.find('\0').map(|offset| line_at(self.text.as_bytes(), offset));
        line.map_or(Ok(()), |line| Err(TextError::Nul { line }))
    }
}

fn line_at(bytes: &[u8], offset: usize) -> usize {
    bytes.iter().take(offset).filter(|byte| **byte == b'\n').count() + 1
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

#[cfg(test)]
mod tests;
