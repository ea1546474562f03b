//! The trace that a node leaves while it has changes that its disk failed to save.
//!
//! A full volume may refuse a new file, but allows a rename. The node therefore keeps an empty file ready, and renames
//! it. Its modification time is that of the last unsaved change.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use annulus_core::clock::Now;

use crate::env::device::Device;

/// See the [module](self).
pub(crate) struct Trace {
    spare: PathBuf,
    path: PathBuf,
    /// Whether the trace is known to be absent.
    is_clear: bool,
}

impl Trace {
    pub(crate) fn of(values: &Path) -> Self {
        Self { spare: values.with_extension("complete"), path: values.with_extension("incomplete"), is_clear: false }
    }

    /// Returns the time of the trace in Unix milliseconds, if there is one.
    pub(crate) fn read(&self) -> Option<i64> {
        let modified = fs::metadata(&self.path).ok()?.modified().ok();
        let time = modified.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        Some(time.and_then(|time| time.as_millis().try_into().ok()).unwrap_or(i64::MAX))
    }

    pub(super) fn leave(&mut self, now: Now, device: &dyn Device) -> io::Result<()> {
        self.is_clear = false;
        if !self.path.try_exists()? {
            self.create_spare()?;
            device.rename(&self.spare, &self.path)?;
        }
        File::options().write(true).open(&self.path)?.set_modified(UNIX_EPOCH + now.unix)?;
        device.sync_directory(&self.path)
    }

    pub(super) fn clear(&mut self, device: &dyn Device) -> io::Result<()> {
        if self.is_clear {
            return Ok(());
        }
        if self.path.try_exists()? {
            device.rename(&self.path, &self.spare)?;
            device.sync_directory(&self.path)?;
        }
        self.create_spare()?;
        self.is_clear = true;
        Ok(())
    }

    fn create_spare(&self) -> io::Result<()> {
        File::options().create(true).append(true).open(&self.spare).map(drop)
    }
}
