//! The file with the admin token.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};

/// Largest token file that is read.
const MAX_FILE: u64 = 64 << 10;

/// What is kept of a token, and compared.
pub(super) type Digest = [u8; 32];

/// The SHA-256 of a token.
pub(super) fn digest(token: &str) -> Digest {
    Sha256::digest(token).into()
}

/// Why the admin token cannot be had. Nothing is served then.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AdminError {
    /// The file cannot be read.
    #[error("http.admin_token_file {}: {source}; let the user that runs this process read it", file.display())]
    Unreadable {
        /// The file.
        file: PathBuf,
        /// What the operating system said.
        source: io::Error,
    },
    /// The file holds no token.
    #[error("http.admin_token_file {}: the file is empty; write the token into it", file.display())]
    Empty {
        /// The file.
        file: PathBuf,
    },
    /// What the file holds can be no token.
    #[error("http.admin_token_file {}: the file {reason}", file.display())]
    Unusable {
        /// The file.
        file: PathBuf,
        /// What is wrong with it, and what to do.
        reason: TokenError,
    },
}

/// Why no request could carry what a token file holds. Each reads on from "the file".
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TokenError {
    /// As some editors of Windows save it.
    #[error("is written in UTF-16; write the token in ASCII")]
    Utf16,
    /// It is not UTF-8.
    #[error("is not text; write the token in ASCII")]
    NoText,
    /// It is text that fits no header.
    #[error("has more than one line, or characters that no HTTP header can carry; write one token in ASCII")]
    NoHeader,
    /// It is a directory, a pipe or a device.
    #[error("is no regular file")]
    NoFile,
    /// It has more than 64 KiB.
    #[error("has more than 64 KiB; write nothing but the token into it")]
    TooLarge,
}

/// The token in the bytes of a token file: what is left without a byte order mark and the white space around it. Empty
/// when there is nothing in it.
///
/// # Errors
/// [`TokenError`].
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

/// What a token file holds.
pub(super) struct TokenFile {
    /// The SHA-256 of the token.
    pub(super) digest: Digest,
    /// Its mode, when users that it does not belong to may read or replace it.
    pub(super) open: Option<u32>,
}

pub(super) fn read(file: &Path) -> Result<TokenFile, AdminError> {
    let unreadable = |source| AdminError::Unreadable { file: file.to_owned(), source };
    let unusable = |reason| AdminError::Unusable { file: file.to_owned(), reason };
    let metadata = std::fs::metadata(file).map_err(unreadable)?;
    // Opening anything else may wait for ever.
    if !metadata.is_file() {
        return Err(unusable(TokenError::NoFile));
    }
    let mut bytes = Vec::new();
    let opened = std::fs::File::open(file).map_err(unreadable)?;
    opened.take(MAX_FILE + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() as u64 > MAX_FILE {
        return Err(unusable(TokenError::TooLarge));
    }
    match token_of(&bytes).map_err(unusable)? {
        "" => Err(AdminError::Empty { file: file.to_owned() }),
        token => Ok(TokenFile { digest: digest(token), open: open_to_others(&metadata) }),
    }
}

/// Whether others may read the file, or others or its group may write it.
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
    fn a_token_is_what_a_request_can_carry() {
        assert_eq!(token_of(b"\xef\xbb\xbf s3cret\r\n"), Ok("s3cret"));
        assert_eq!(token_of(b" \n"), Ok(""));
        for unusable in [&b"\xff\xfes\0"[..], b"\xfe\xff\0s", b"\xff", b"one\ntwo", "s\u{e4}".as_bytes(), b"a\0b"] {
            assert!(token_of(unusable).is_err(), "{unusable:?}");
        }
    }
}
