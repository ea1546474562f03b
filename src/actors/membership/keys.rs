//! The label, keys and compression that a running node applies to packets and streams.
//!
//! The transport actor, which reads streams, shares the [`PacketOptions`] with the membership actor, whose core handles
//! everything else. Only the membership actor changes them, so changes are serialized. They survive actor restarts.

use std::sync::Arc;

use annulus_core::swim::ForeignLabels;
use annulus_core::wire::{KeyError, Keyring, Label, PacketOptions};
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

/// The error returned when the gossip keys of a running node cannot be changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum KeyChangeError {
    /// The node does not gossip.
    #[error("this node does not use the memberlist store, so it has no gossip keys")]
    NoGossip,
    /// The node has no keys. Installing a first key at runtime would cut it off from all peers that have none.
    #[error(
        "this node does not encrypt gossip. Enable encryption in the configuration, in three rolling restarts \
         (memberlist.encryption_keys, gossip_verify_incoming and gossip_verify_outgoing; see docs/security.md)"
    )]
    NotEncrypted,
    /// The keyring rejected the change.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The node has ended.
    #[error("the node has ended")]
    Closed,
    /// The membership actor crashed during the change and was restarted. The change may or may not have been applied.
    #[error("the membership actor restarted during the key change; list the keys, and retry if the change is missing")]
    Interrupted,
}

/// The result of checking which members accept a label.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LabelCheck {
    /// Members that answered a ping with the label.
    pub(crate) accept: Vec<String>,
    /// Members that did not answer, because they reject the label or are unreachable.
    pub(crate) silent: Vec<String>,
}
