//! Detects that the file was replaced or overwritten while a node uses it.

use std::fs::{File, Metadata};
use std::io;
use std::time::SystemTime;

use super::backend::read_at;

/// The number of bytes at the start of the file that every commit changes.
const HEADER_BYTES: u64 = 512;

/// Tells one file from another at the same path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Identity {
    #[cfg(unix)]
    device: u64,
    #[cfg(unix)]
    inode: u64,
    /// A new file may get the inode of a deleted one.
    created: Option<SystemTime>,
}

impl Identity {
    pub(super) fn of(metadata: &Metadata) -> Self {
        Self {
            #[cfg(unix)]
            device: std::os::unix::fs::MetadataExt::dev(metadata),
            #[cfg(unix)]
            inode: std::os::unix::fs::MetadataExt::ino(metadata),
            created: metadata.created().ok(),
        }
    }
}

/// Tells one state of a database from another in the same file.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Fingerprint {
    pub(super) len: u64,
    header: Vec<u8>,
}

impl Fingerprint {
    pub(super) fn of(file: &File) -> io::Result<Self> {
        let len = file.metadata()?.len();
        let mut header = vec![0; len.min(HEADER_BYTES) as usize];
        read_at(file, 0, &mut header)?;
        Ok(Self { len, header })
    }
}
