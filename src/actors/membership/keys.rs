//! The label, keys and compression that a running node applies to packets and streams.
//!
//! The transport actor, which reads streams, shares the [`PacketOptions`] with the membership actor, whose core handles
//! everything else. Only the membership actor changes them, so changes are serialized. They survive actor restarts.

use std::sync::Arc;

use annulus_core::swim::ForeignLabels;
use annulus_core::wire::{Keyring, Label, PacketOptions};
use arc_swap::ArcSwap;
use parking_lot::Mutex;

/// The current wire options, and counts of streams that were rejected because of their label.
#[derive(Debug)]
pub(crate) struct WireOptions {
    options: ArcSwap<PacketOptions>,
    foreign_streams: Mutex<ForeignLabels>,
}

impl WireOptions {
    pub(crate) fn new(options: PacketOptions) -> Arc<Self> {
        Arc::new(Self { options: ArcSwap::from_pointee(options), foreign_streams: Mutex::default() })
    }

    /// Returns the current options.
    pub(crate) fn options(&self) -> Arc<PacketOptions> {
        self.options.load_full()
    }

    /// Counts a stream received with a foreign label.
    pub(crate) fn foreign_stream(&self, label: &Label) {
        self.foreign_streams.lock().count(label);
    }

    /// Returns the counts of streams received with foreign labels.
    pub(crate) fn foreign_streams(&self) -> ForeignLabels {
        self.foreign_streams.lock().clone()
    }

    pub(crate) fn set_keyring(&self, keyring: Keyring) {
        self.options.store(Arc::new(PacketOptions { keyring, ..PacketOptions::clone(&self.options.load()) }));
    }
}
