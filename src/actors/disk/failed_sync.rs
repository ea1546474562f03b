//! Remembers that a sync has failed, also for the next process.
//!
//! Linux then serves pages from its cache that it will never write. The marker needs no sync, because it matters only
//! as long as that cache lasts.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use crate::config::state_file::{Directory as _, Sentinel};
use crate::env::device::Device;

/// See the [module](self).
#[derive(Debug)]
pub(super) struct FailedSync {
    marker: PathBuf,
    /// Stands in for the marker on a volume that refuses new files.
    sentinel: Sentinel,
    is_set: AtomicBool,
    is_armed: AtomicBool,
}

impl FailedSync {
    pub(super) fn of(file: &Path) -> Self {
        Self {
            marker: file.with_extension("unsynced"),
            sentinel: Sentinel::at(file.with_extension("synced")),
            is_set: AtomicBool::new(false),
            is_armed: AtomicBool::new(false),
        }
    }

    /// Prepares for a failure, if the volume has room. Call it only while no failure is recorded.
    pub(super) fn arm(&self, device: &dyn Device) {
        if !self.is_armed.load(Ordering::Relaxed) {
            self.is_armed.store(self.sentinel.arm(device).is_ok(), Ordering::Relaxed);
        }
    }

    /// Records the failure. Repeat this, because the disk may not take the marker yet.
    pub(super) fn set(&self, device: &dyn Device) {
        self.is_set.store(true, Ordering::Relaxed);
        let _ = device.create(&self.marker).or_else(|_| self.sentinel.trip(device));
    }

    pub(super) fn is_set(&self) -> io::Result<bool> {
        Ok(self.is_set.load(Ordering::Relaxed) || self.marker.try_exists()? || self.sentinel.is_tripped()?)
    }

    pub(super) fn clear(&self, device: &dyn Device) -> io::Result<()> {
        self.is_set.store(false, Ordering::Relaxed);
        self.is_armed.store(self.sentinel.arm(device).is_ok(), Ordering::Relaxed);
        device.ensure_absent(&self.marker)
    }
}
