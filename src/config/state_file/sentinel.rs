//! A mark that a node can leave for its next start on a volume that allows only deleting a file.
//!
//! A full btrfs refuses new files, renames and changes of a file's time. While there is room, the node therefore
//! creates an empty file, and later deletes it to leave the mark. A second file, whose name ends in `.expected`,
//! distinguishes that from a new directory, and from stored data of a format without sentinels.

use std::io;
use std::path::PathBuf;

use super::directory::Directory;
use super::with_suffix;

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct Sentinel {
    path: PathBuf,
    expected: PathBuf,
}

impl Sentinel {
    pub(crate) fn at(path: PathBuf) -> Self {
        Self { expected: with_suffix(&path, ".expected"), path }
    }

    /// Returns whether the mark is there.
    pub(crate) fn is_tripped(&self) -> io::Result<bool> {
        Ok(self.expected.try_exists()? && !self.path.try_exists()?)
    }

    /// Leaves the mark, provided that the sentinel was armed.
    pub(crate) fn trip(&self, directory: &(impl Directory + ?Sized)) -> io::Result<()> {
        directory.ensure_absent(&self.path)?;
        directory.sync_names(&self.path)
    }

    /// Removes the mark, and prepares for the next one. Only the latter needs room.
    pub(crate) fn arm(&self, directory: &(impl Directory + ?Sized)) -> io::Result<()> {
        if self.path.try_exists()? && self.expected.try_exists()? {
            return Ok(());
        }
        // In any other order, a power cut could leave the mark.
        let created = directory
            .ensure_present(&self.path)
            .and_then(|()| directory.sync_names(&self.path))
            .and_then(|()| directory.ensure_present(&self.expected));
        if self.is_tripped()? {
            directory.ensure_absent(&self.expected)?;
        }
        directory.sync_names(&self.path).and(created)
    }
}
