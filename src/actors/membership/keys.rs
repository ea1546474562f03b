//! The label, keys and compression that a running node applies to packets and streams.
//!
//! The transport actor, which reads streams, shares the [`PacketOptions`] with the membership actor, whose core handles
//! everything else. The message ports use the same keys. While the node gossips, only the membership actor changes
//! them. They survive actor restarts.

use std::sync::Arc;

use annulus_core::swim::ForeignLabels;
use annulus_core::wire::{Keyring, Label, PacketOptions};
use arc_swap::ArcSwap;
use parking_lot::Mutex;

use crate::actors::protocol::ChangeKeys;
use crate::actors::protocol::keys::KeyChangeError;
use crate::task::watch;

/// The current wire options, and counts of streams that were rejected because of their label.
#[derive(Debug)]
pub(crate) struct WireOptions {
    options: ArcSwap<PacketOptions>,
    /// Notified after each change of the keys. Its lock serializes the changes.
    keys_changed: Mutex<watch::Sender<()>>,
    foreign_streams: Mutex<ForeignLabels>,
}

impl WireOptions {
    pub(crate) fn new(options: PacketOptions) -> Arc<Self> {
        Arc::new(Self {
            options: ArcSwap::from_pointee(options),
            keys_changed: Mutex::new(watch::Sender::new(())),
            foreign_streams: Mutex::default(),
        })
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

    /// Applies a change, and returns the new keyring.
    pub(crate) fn change_keys(&self, change: &ChangeKeys) -> Result<Keyring, KeyChangeError> {
        let keys_changed = self.keys_changed.lock();
        let mut options = PacketOptions::clone(&self.options.load());
        let (what, key) = apply(change, &mut options.keyring)?;
        let keyring = options.keyring.clone();
        self.options.store(Arc::new(options));
        keys_changed.send_replace(());
        tracing::info!(key, "gossip key {what}");
        Ok(keyring)
    }

    /// Waits until the keyring meets the condition.
    #[cfg(feature = "messages")]
    pub(crate) async fn wait_for_keys(&self, condition: impl Fn(&Keyring) -> bool) {
        let mut changes = self.keys_changed.lock().subscribe();
        let _ = changes.wait_for(|()| condition(&self.options.load().keyring)).await;
    }
}

/// Applies a change to the keyring. Returns a description for the log and the key's id.
fn apply(change: &ChangeKeys, keyring: &mut Keyring) -> Result<(&'static str, String), KeyChangeError> {
    if keyring.is_empty() {
        return Err(KeyChangeError::NotEncrypted);
    }
    Ok(match change {
        ChangeKeys::Install(key) => {
            keyring.add(key.clone())?;
            ("installed", key.id())
        }
        ChangeKeys::Use(id) => {
            keyring.use_key(&keyring.find(id)?.clone())?;
            ("set as the encryption key", id.clone())
        }
        ChangeKeys::Remove(id) => {
            keyring.remove(&keyring.find(id)?.clone())?;
            ("removed", id.clone())
        }
    })
}
