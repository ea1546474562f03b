//! Prepares the engine's journals for a recovery.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

/// Returns the journals of a database, oldest first.
fn journals(database: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = fs::read_dir(database)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "jnl"));
    // The names are numbers.
    paths.sort_by_key(|path| (path.as_os_str().len(), path.clone()));
    Ok(paths)
}

/// Makes the recovery read what is on the disk, in case a process has ended before it could record a failed commit.
///
/// After a failed sync, Linux keeps the unwritten pages in its cache, and no later sync writes them. A recovery from
/// the cache would accept that commit, and add others behind a hole that the next reboot reveals.
pub(super) fn drop_cache(database: &Path) -> io::Result<()> {
    for path in journals(database)? {
        let file = File::options().write(true).open(path)?;
        // A killed process can leave pages that are not written yet, and that the cache would keep.
        file.sync_data()?;
        #[cfg(target_os = "linux")]
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
    }
    Ok(())
}

/// Cuts the last commit short, so that the engine discards it.
///
/// That commit must be unacknowledged, or the store no longer passes its check.
pub(super) fn discard_last_commit(database: &Path) -> io::Result<()> {
    let Some(newest) = journals(database)?.pop() else { return Ok(()) };
    let last_byte = fs::read(&newest)?.iter().rposition(|byte| *byte != 0).unwrap_or(0);
    File::options().write(true).open(newest)?.set_len(last_byte as u64)
}
