//! Reads the admin token file.

use std::io;
use std::path::{Path, PathBuf};

use annulus_core::text::{MAX_SECRET_BYTES, TextError};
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
    /// The file is not a regular file with a valid token.
    #[error("http.admin_token_file {}: {reason}", file.display())]
    Unusable {
        /// The path of the token file.
        file: PathBuf,
        /// The reason why the file is invalid.
        reason: String,
    },
}

/// The error for a token that cannot be sent in an HTTP header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it has more than one line, or characters that no HTTP header can carry; write one token in ASCII")]
#[non_exhaustive]
pub struct TokenError;

/// Extracts the token from a file's text, removing surrounding whitespace. Returns an empty string if nothing remains.
///
/// # Errors
/// Fails if the text is not a single line of printable ASCII.
pub fn token_of(text: &str) -> Result<&str, TokenError> {
    let token = text.trim();
    if token.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic()) { Ok(token) } else { Err(TokenError) }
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
    let text = text_file::read(file, MAX_SECRET_BYTES).map_err(|error| match error {
        TextError::Io(source) => unreadable(source),
        error => unusable(error.to_string()),
    })?;
    let metadata = std::fs::metadata(file).map_err(unreadable)?;
    match token_of(&text).map_err(|error| unusable(error.to_string()))? {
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
        assert_eq!(token_of(" s3cret\r\n"), Ok("s3cret"));
        assert_eq!(token_of(" \n"), Ok(""));
        for unusable in ["one\ntwo", "s\u{e4}", "a\0b"] {
            assert!(token_of(unusable).is_err(), "{unusable:?}");
        }
    }
}
