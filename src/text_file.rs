//! Opens the files that a node reads, for the reader in [`annulus_core::text`].

use std::borrow::Cow;
use std::fs::{self, File};
use std::path::Path;

use annulus_core::text::{self, TextError};

/// Reads a regular file of at most `limit` bytes as text.
pub(crate) fn read(path: &Path, limit: u64) -> Result<String, TextError> {
    text::decode(&read_bytes(path, limit)?).map(Cow::into_owned)
}

/// Reads a regular file of at most `limit` bytes without decoding it. Follows symbolic links.
pub(crate) fn read_bytes(path: &Path, limit: u64) -> Result<Vec<u8>, TextError> {
    // Check the file type first, because opening a pipe blocks until it has a writer.
    if !fs::metadata(path)?.is_file() {
        return Err(TextError::NotAFile);
    }
    text::read_bytes(File::open(path)?, limit)
}

/// Reads a PEM file, which may be a pipe. The error names the file.
#[cfg(feature = "_tls")]
pub(crate) fn read_pem(path: &Path) -> Result<Vec<u8>, String> {
    let read = || text::decode_pem(&text::read_bytes(File::open(path)?, text::MAX_PEM_BYTES)?);
    read().map(String::into_bytes).map_err(|error| format!("cannot read {}: {error}", path.display()))
}
