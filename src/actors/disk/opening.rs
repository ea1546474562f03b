//! Opens a database, and tells damage from other failures.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;

use annulus_core::kv::pair::KeyValuePair;
use redb::{Builder, Database, Error, StorageBackend};

use super::backend::{PastEnd, ReadOnly};
use super::tables;

/// The size of the database's cache, in bytes. Reads are served from the gossip store, and the operating system caches
/// the file, so this needs to hold little more than the inner pages.
const CACHE_BYTES: usize = 2 << 20;

pub(super) fn builder() -> Builder {
    let mut builder = Database::builder();
    builder.set_cache_size(CACHE_BYTES);
    builder
}

/// Opens an existing database, and verifies all its checksums. Each attempt consumes a backend.
///
/// In stored data of format 5, an unfinished commit can refer to pages beyond the end of the file. Such a file is
/// extended with zeros. The checksums of those pages then fail, and the database returns to the commit before.
pub(super) fn open_checked<B: StorageBackend>(new_backend: impl Fn() -> io::Result<B>) -> Result<Database, Error> {
    let mut needed_len = 0;
    loop {
        let backend = new_backend()?;
        let len = backend.len()?;
        if len == 0 {
            return Err(Error::Corrupted("it is empty".to_owned()));
        }
        if len < needed_len {
            backend.set_len(needed_len)?;
        }

        let opened = builder().set_check_integrity_on_open(true).create_with_backend(backend).map_err(Error::from);
        match opened.as_ref().err().and_then(end_of_failed_read) {
            Some(end) if end > needed_len => needed_len = end,
            _ => return opened,
        }
    }
}

fn end_of_failed_read(error: &Error) -> Option<u64> {
    let Error::Io(error) = error else { return None };
    Some(error.get_ref()?.downcast_ref::<PastEnd>()?.end)
}

/// Like [`open_checked`], without changing the file.
pub(super) fn open_read_only(file: &Arc<File>) -> Result<Database, Error> {
    open_checked(|| ReadOnly::new(file.clone()))
}

/// The database may panic on a damaged file.
pub(super) fn guarded<T>(work: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
    let damaged = |_| Err(Error::Corrupted("it is truncated or was overwritten".to_owned()));
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(damaged)
}

pub(super) fn is_damage(error: &Error) -> bool {
    match error {
        Error::Io(error) => matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof),
        Error::Corrupted(_) | Error::UpgradeRequired(_) => true,
        Error::TableDoesNotExist(_) | Error::TableTypeMismatch { .. } => true,
        _ => false,
    }
}

/// Calls `visit` with every live key in a file that no node has open. The file is not changed.
///
/// # Errors
/// Returns the first error of `visit`, or the reason why the file cannot be read.
pub fn read_disk(path: &Path, visit: &mut dyn FnMut(KeyValuePair) -> io::Result<()>) -> io::Result<()> {
    let file = Arc::new(File::open(path)?);
    guarded(|| tables::live_pairs(&open_read_only(&file)?, visit)).map_err(|error| match error {
        Error::Io(error) if error.kind() != ErrorKind::InvalidData => error,
        error => io::Error::other(format!("the file is damaged, or is not a node's disk ({error})")),
    })
}
