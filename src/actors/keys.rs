//! How packets and streams are wrapped on the wire: label, keys and compression of a running node.
//!
//! [`PacketOptions`] are shared by the transport actor, which reads streams, and the membership actor, whose core does
//! everything else. Only the membership actor changes them, so changes come one after the other, and a restarted actor
//! finds the keys as they were last.

use std::sync::Arc;

use annulus_core::swim::ForeignLabels;
use annulus_core::wire::{KeyError, Keyring, Label, PacketOptions};
use arc_swap::ArcSwap;
use parking_lot::Mutex;

/// How packets and streams are wrapped now, and what came under other labels.
#[derive(Debug)]
pub(crate) struct WireOptions {
    options: ArcSwap<PacketOptions>,
    foreign_streams: Mutex<ForeignLabels>,
}

impl WireOptions {
    pub(crate) fn new(options: PacketOptions) -> Arc<Self> {
        Arc::new(Self { options: ArcSwap::from_pointee(options), foreign_streams: Mutex::default() })
    }

    /// The options in force.
    pub(crate) fn options(&self) -> Arc<PacketOptions> {
        self.options.load_full()
    }

    /// Counts a stream that came under a foreign label.
    pub(crate) fn foreign_stream(&self, label: &Label) {
        self.foreign_streams.lock().count(label);
    }

    /// How many streams came under foreign labels.
    pub(crate) fn foreign_streams(&self) -> ForeignLabels {
        self.foreign_streams.lock().clone()
    }

    pub(super) fn set_keyring(&self, keyring: Keyring) {
        self.options.store(Arc::new(PacketOptions { keyring, ..PacketOptions::clone(&self.options.load()) }));
    }
}

/// Why the keys of a running node were not changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum KeyChangeError {
    /// The node does not gossip.
    #[error("this node does not use the memberlist store, so it has no gossip keys")]
    NoGossip,
    /// The node has no key. With its first key it would fall silent for everybody who has none.
    #[error(
        "this node does not encrypt gossip. Enable encryption in the configuration, in three rolling restarts \
         (memberlist.encryption_keys, gossip_verify_incoming and gossip_verify_outgoing; see docs/security.md)"
    )]
    NotEncrypted,
    /// The keyring does not allow it.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The node has ended.
    #[error("the node has ended")]
    Closed,
    /// The membership actor died over the change, and was started again. The change may be made or not.
    #[error("the membership actor restarted during the key change; list the keys, and retry if the change is missing")]
    Interrupted,
}

/// Who would accept a label.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LabelCheck {
    /// Members that answered under the label.
    pub(crate) accept: Vec<String>,
    /// Members that did not: they refuse the label, or cannot be reached.
    pub(crate) silent: Vec<String>,
}
