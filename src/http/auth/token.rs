//! Reads the admin token file.

use std::io;
use std::path::{Path, PathBuf};

use annulus_core::text::{self, MAX_SECRET_BYTES, TextError};
use sha2::{Digest as _, Sha256};

use crate::text_file;

/// A token's digest, which is stored and compared instead of the token.
pub(crate) type Digest = [u8; 32];

/// Returns the SHA-256 of a token.
pub(crate) fn digest(token: &str) -> Digest {
    Sha256::digest(token).into()
}

/// An error from loading the admin token. The built-in server does not start after this error.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AdminError {
    /// The file cannot be read.
    #[error("http.admin_token_file {}: {source}; check that it exists and is readable", file.display())]
    Unreadable {
        /// The path of the token file.
        file: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The file is empty or contains only whitespace.
    #[error("http.admin_token_file {}: the file is empty; write the token into it", file.display())]
    Empty {
        /// The path of the token file.
        file: PathBuf,
    },
    /// The file's content is not a valid token.
    #[error("http.admin_token_file {}: the file {reason}", file.display())]
    Unusable {
        /// The path of the token file.
        file: PathBuf,
        /// The reason why the content is invalid.
        reason: TokenError,
    },
}

/// The reason why a token file is unusable. Each message continues a sentence that starts with "the file".
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TokenError {
    /// The file is in UTF-16, as some Windows editors save it.
    #[error("is written in UTF-16; write the token in ASCII")]
    Utf16,
    /// The file is not UTF-8.
    #[error("is not text; write the token in ASCII")]
    NoText,
    /// The text cannot be sent in an HTTP header.
    #[error("has more than one line, or characters that no HTTP header can carry; write one token in ASCII")]
    NoHeader,
    /// The path is a directory, a pipe or a device.
    #[error("is not a regular file")]
    NoFile,
    /// The file is larger than 64 KiB.
    #[error("is larger than 64 KiB; it must contain only the token")]
    TooLarge,
}

/// Extracts the token from a file's content, removing a byte order mark and surrounding whitespace. Returns an empty
/// string if nothing remains.
///
/// # Errors
/// Returns a [`TokenError`] if the content is not a single line of printable ASCII.
pub fn token_of(bytes: &[u8]) -> Result<&str, TokenError> {
    if bytes.starts_with(b"\xff\xfe") || bytes.starts_with(b"\xfe\xff") {
        return Err(TokenError::Utf16);
    }
    let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
    let token = std::str::from_utf8(bytes).map_err(|_| TokenError::NoText)?.trim();
    if !token.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic()) {
        return Err(TokenError::NoHeader);
    }
    Ok(token)
}

/// A loaded token file.
pub(crate) struct TokenFile {
    /// The SHA-256 of the token.
    pub(crate) digest: Digest,
    /// The file's mode, if it lets other users read or replace the token.
    pub(crate) open: Option<u32>,
}

pub(crate) fn read(file: &Path) -> Result<TokenFile, AdminError> {
    let unreadable = |source| AdminError::Unreadable { file: file.to_owned(), source };
    let unusable = |reason| AdminError::Unusable { file: file.to_owned(), reason };
    let bytes = text_file::read_bytes(file, MAX_SECRET_BYTES).map_err(|error| match error {
        TextError::Io(source) => unreadable(source),
        TextError::TooLarge(_) => unusable(TokenError::TooLarge),
        _ => unusable(TokenError::NoFile),
    })?;
    let metadata = std::fs::metadata(file).map_err(unreadable)?;
    // If decoding fails, pass the raw bytes to `token_of`, whose error says why they are unusable.
    let text = text::decode(&bytes);
    match token_of(text.as_deref().map_or(&bytes[..], str::as_bytes)).map_err(unusable)? {
        "" => Err(AdminError::Empty { file: file.to_owned() }),
        token => Ok(TokenFile { digest: digest(token), open: open_to_others(&metadata) }),
    }
}

/// Returns the file's mode if it is world-readable, world-writable or group-writable.
#[cfg(unix)]
fn open_to_others(metadata: &std::fs::Metadata) -> Option<u32> {
    let mode = std::os::unix::fs::PermissionsExt::mode(&metadata.permissions()) & 0o777;
    (mode & 0o026 != 0).then_some(mode)
}

#[cfg(not(unix))]
fn open_to_others(_: &std::fs::Metadata) -> Option<u32> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_trimmed_and_must_be_a_valid_header_value() {
        assert_eq!(token_of(b"\xef\xbb\xbf s3cret\r\n"), Ok("s3cret"));
        assert_eq!(token_of(b" \n"), Ok(""));
        for unusable in [&b"\xff\xfes\0"[..], b"\xfe\xff\0s", b"\xff", b"one\ntwo", "s\u{e4}".as_bytes(), b"a\0b"] {
            assert!(token_of(unusable).is_err(), "{unusable:?}");
        }
    }
}
