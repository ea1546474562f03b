//! The trace that a node leaves while it has changes that its disk failed to save.
//!
//! A full volume may refuse a new file, but most allow a rename. The node therefore keeps an empty file ready, and
//! renames it. Its modification time is that of the last unsaved change. If either step is refused, the node trips a
//! [`Sentinel`], which records no time.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use annulus_core::clock::Now;
use annulus_core::kv::gossip::durability::Unsaved;

use crate::config::state_file::{Directory as _, Sentinel};
use crate::env::device::Device;

/// See the [module](self).
pub(crate) struct Trace {
    spare: PathBuf,
    path: PathBuf,
    sentinel: Sentinel,
    /// Whether the trace is known to be absent, and the files for the next one are ready.
    is_clear: bool,
}

impl Trace {
    pub(crate) fn of(values: &Path) -> Self {
        Self {
            spare: values.with_extension("complete"),
            path: values.with_extension("incomplete"),
            sentinel: Sentinel::at(values.with_extension("saved")),
            is_clear: false,
        }
    }

    /// Returns the trace of the previous process, if there is one.
    pub(crate) fn read(&self, now: Now) -> Option<Unsaved> {
        let undated = Unsaved { unix_millis: now.unix_millis(), is_dated: false };
        // The renamed file may be there too, with the time of an earlier change.
        if self.sentinel.is_tripped().unwrap_or(false) {
            return Some(undated);
        }
        let modified = fs::metadata(&self.path).ok()?.modified().ok();
        let time = modified.and_then(|time| time.duration_since(UNIX_EPOCH).ok()?.as_millis().try_into().ok());
        Some(time.map_or(undated, |unix_millis| Unsaved { unix_millis, is_dated: true }))
    }

    /// Leaves the trace. Fails unless it has a time, so that the caller tries again to record one.
    pub(super) fn leave(&mut self, now: Now, device: &dyn Device) -> io::Result<()> {
        self.is_clear = false;
        self.leave_dated(now, device).inspect_err(|_| _ = self.sentinel.trip(device))
    }

    fn leave_dated(&self, now: Now, device: &dyn Device) -> io::Result<()> {
        if !self.path.try_exists()? {
            device.create(&self.spare)?;
            device.rename(&self.spare, &self.path)?;
        }
        device.set_modified(&self.path, UNIX_EPOCH + now.unix)?;
        device.sync_names(&self.path)
    }

    pub(super) fn clear(&mut self, device: &dyn Device) -> io::Result<()> {
        if self.is_clear {
            return Ok(());
        }
        if self.path.try_exists()? {
            device.rename(&self.path, &self.spare).or_else(|_| device.remove(&self.path))?;
        }
        let created = device.create(&self.spare);
        device.sync_names(&self.path)?;
        self.sentinel.arm(device).and(created)?;
        self.is_clear = true;
        Ok(())
    }
}
