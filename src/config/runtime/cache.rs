//! Caches the last good runtime configuration on disk. A node that restarts during a migration then knows the primary
//! store before its first write, even if the runtime file is missing at that moment.
//!
//! The cache is YAML whose last line, `# sha256: …`, is a checksum of the rest. It is replaced atomically, and rejected
//! if the checksum does not match. If a new configuration cannot be saved, the old file is set aside before the new
//! configuration takes effect. The old file may name the wrong primary, and it is safer for a starting node to wait.
//!
//! When `multi_kv_config` is removed from the runtime file, a comment in the cache records the last primary that it
//! named. A starting node keeps that primary unless the stores show another (see [`last_named_primary`]).
//!
//! Each function takes the node's `custom` stores. The cache may name those and the built-in stores.

use std::io;
use std::path::{Path, PathBuf};

use annulus_core::kv::StoreName;
use sha2::{Digest, Sha256};

use super::document::{Document, candidates, decode};
use super::{RuntimeConfig, RuntimeError};
use crate::config::state_file;
use crate::config::{FileError, text};

/// Name of the cache file in `node.data_dir`.
pub const CACHE_FILE: &str = "runtime-config.last-good.yaml";

const CHECKSUM_PREFIX: &str = "# sha256: ";
const LAST_PRIMARY_PREFIX: &str = "# last primary: ";

/// An error from reading or writing the runtime configuration cache. The node continues without the cache.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CacheError {
    /// Writing or reading failed.
    #[error("{}: {source}; check that node.data_dir exists and is writable", file.display())]
    Io {
        /// The cache file.
        file: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The checksum is missing or wrong, because the file was truncated or edited. The file is ignored.
    #[error("{}: damaged (checksum mismatch) and not used; delete it", file.display())]
    Damaged {
        /// The cache file.
        file: PathBuf,
    },
    /// Writing failed, and the stale file could not be moved out of the way.
    #[error(
        "{}: {source}; the existing file is out of date and could not be renamed or removed. Delete it before \
         restarting this node, and check that node.data_dir is writable",
        file.display()
    )]
    Stays {
        /// The cache file.
        file: PathBuf,
        /// The operating system's error when writing.
        source: io::Error,
    },
    /// Only a stale copy exists, because a newer configuration took effect but could not be saved. The copy is ignored.
    #[error(
        "{}: this cached copy is out of date and is not used, because a newer runtime config took effect but could \
         not be saved. The node therefore needs a readable runtime file: fix that file. To use this copy anyway, \
         remove `.outdated` from its name",
        file.display()
    )]
    Outdated {
        /// The path of the stale copy.
        file: PathBuf,
    },
    /// The checksum matches but the content is invalid, for example after a downgrade. The file is ignored.
    #[error("cached {0}")]
    Content(#[from] RuntimeError),
}

/// Saves `config` atomically in `dir`. Readers see either the old or the new file, even after a crash. If saving fails,
/// the stale file is renamed to end in `.outdated`.
///
/// # Errors
///
/// Returns [`CacheError::Io`] if writing fails, or [`CacheError::Stays`] if the stale file also remains in place.
pub fn save_last_good(dir: &Path, config: &RuntimeConfig, custom: &[StoreName]) -> Result<(), CacheError> {
    let file = dir.join(CACHE_FILE);
    let mut body = config.to_yaml();
    if config.multi_kv_config.primary.is_none()
        // Ignore an earlier file that is unreadable or damaged.
        && let Ok(Some(primary)) = last_named_primary(dir, custom)
    {
        body.push_str(&format!("{LAST_PRIMARY_PREFIX}{primary}\n"));
    }
    // Skip the write if the file is current, so that a full disk does not invalidate a correct copy.
    if load(&file).is_ok_and(|saved| saved.as_deref() == Some(body.as_bytes())) {
        return Ok(());
    }
    let text = format!("{body}{CHECKSUM_PREFIX}{}\n", hex::encode(Sha256::digest(body.as_bytes())));
    state_file::replace(&file, text.as_bytes()).map_err(|source| match state_file::set_aside(&file) {
        Ok(()) => CacheError::Io { file, source },
        Err(_) => CacheError::Stays { file, source },
    })
}

/// Loads the configuration saved by [`save_last_good`]. Returns `None` if there is no cache yet.
///
/// # Errors
///
/// Returns a [`CacheError`] if the cache is unreadable, damaged or stale.
pub fn load_last_good(dir: &Path, custom: &[StoreName]) -> Result<Option<RuntimeConfig>, CacheError> {
    let file = dir.join(CACHE_FILE);
    Ok(load(&file)?.map(|body| parse(&body, &file, custom)).transpose()?)
}

/// Returns the primary store named by the cached configuration, or else by the last configuration that named one.
/// Returns `None` if no configuration has named one.
///
/// # Errors
///
/// Returns a [`CacheError`] if the cache is unreadable, damaged or stale.
pub fn last_named_primary(dir: &Path, custom: &[StoreName]) -> Result<Option<StoreName>, CacheError> {
    let file = dir.join(CACHE_FILE);
    let Some(body) = load(&file)? else { return Ok(None) };
    if let Some(primary) = parse(&body, &file, custom)?.multi_kv_config.primary {
        return Ok(Some(primary));
    }
    let text = String::from_utf8_lossy(&body);
    let last = text.lines().find_map(|line| line.strip_prefix(LAST_PRIMARY_PREFIX)?.parse().ok());
    Ok(last.filter(|name| candidates(custom).any(|store| store == *name)))
}

fn parse(body: &[u8], file: &Path, custom: &[StoreName]) -> Result<RuntimeConfig, RuntimeError> {
    Ok(Document::parse(&decode(body, file)?, file, custom)?.into_config())
}

/// Reads the file, verifies its checksum and returns the content before the checksum line.
fn load(file: &Path) -> Result<Option<Vec<u8>>, CacheError> {
    let io = |kind: io::Error| CacheError::Io { file: file.to_owned(), source: kind };
    let damaged = || CacheError::Damaged { file: file.to_owned() };
    let bytes = match text::read(file, text::MAX_FILE_BYTES) {
        Ok(bytes) => bytes,
        Err(FileError::NotFound { .. }) if state_file::was_set_aside(file) => {
            return Err(CacheError::Outdated { file: state_file::aside(file) });
        }
        Err(FileError::NotFound { .. }) => return Ok(None),
        Err(FileError::Permission { .. }) => return Err(io(io::ErrorKind::PermissionDenied.into())),
        Err(FileError::TooLarge { .. }) => return Err(damaged()),
        Err(FileError::Unreadable { reason, .. }) => return Err(io(io::Error::other(reason))),
    };
    Ok(Some(verified(&bytes).ok_or_else(damaged)?.to_vec()))
}

/// Returns the content before the checksum line, if the checksum matches.
fn verified(bytes: &[u8]) -> Option<&[u8]> {
    let text = std::str::from_utf8(bytes).ok()?;
    let start = text.rfind(CHECKSUM_PREFIX)?;
    let body = text.get(..start)?;
    let line = text.get(start..)?;
    let sum = line.strip_prefix(CHECKSUM_PREFIX)?.strip_suffix('\n')?;
    (sum == hex::encode(Sha256::digest(body.as_bytes()))).then_some(body.as_bytes())
}
