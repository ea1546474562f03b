//! Reads and writes the files of `--against` and `--save`.

use std::io::Write as _;
use std::path::Path;

use annulus_dskit::inspect::Ownership;
use anyhow::{Context as _, ensure};
use tempfile::NamedTempFile;

pub(super) fn load(file: &Path) -> anyhow::Result<Ownership> {
    let bytes = crate::input::bytes(Some(file), Ownership::MAX_BYTES)?;
    Ownership::decode(&bytes).with_context(|| format!("--against {}", file.display()))
}

/// Fails if [`save`] would be unable to write the file.
pub(super) fn check_writable(file: &Path) -> anyhow::Result<()> {
    temporary_beside(file).map(drop).with_context(|| format!("cannot write {}", file.display()))
}

/// Replaces the file atomically. An incomplete reading never replaces an earlier file.
pub(super) fn save(file: &Path, ownership: Option<&Ownership>) -> anyhow::Result<()> {
    let write = || {
        let ownership = ownership.context("no ring was found")?;
        let unread = ownership.unread();
        ensure!(unread.is_empty(), "{} could not be read; to save only the other rings, use --ring", unread.join(", "));
        let mut temporary = temporary_beside(file)?;
        temporary.write_all(&ownership.encode())?;
        temporary.as_file().sync_all()?;
        temporary.persist(file)?;
        anyhow::Ok(())
    };
    write().with_context(|| format!("{} was not saved", file.display()))
}

fn temporary_beside(file: &Path) -> anyhow::Result<NamedTempFile> {
    ensure!(!file.symlink_metadata().is_ok_and(|found| !found.is_file()), "it is not a regular file");
    let directory = file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    Ok(NamedTempFile::new_in(directory)?)
}
