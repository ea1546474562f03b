//! Rotation of gossip encryption keys on a running node.

use annulus_core::wire::Key;
use serde::{Deserialize, Serialize};

use crate::actors::membership::keys::WireOptions;
use crate::actors::protocol::ChangeKeys;
use crate::actors::protocol::keys::KeyChangeError;
use crate::actors::supervision::ask::{AskError, ask_once};
use crate::node::Node;

/// A description of one key in a node's keyring. It contains no key material.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeyStatus {
    /// The key's [id](Key::id), which is the same on every node.
    pub id: String,
    /// The key length in bits: 128, 192 or 256.
    pub bits: usize,
    /// Whether this node encrypts with it, provided that `memberlist.gossip_verify_outgoing` is on.
    pub primary: bool,
    /// Whether the key is in the node's configuration. Other keys are lost on restart.
    pub configured: bool,
}

impl Node {
    /// Returns the node's gossip encryption keys, primary key first. They also protect its message ports. The list is
    /// empty if the node has no keys, or can use them for neither.
    #[must_use]
    pub fn keys(&self) -> Vec<KeyStatus> {
        let Some(wire) = self.wire_options() else { return Vec::new() };
        let keyring = wire.options().keyring.clone();
        let configured: Vec<Key> = self
            .config()
            .memberlist
            .encryption_keys
            .iter()
            .filter_map(|key| Key::from_base64(key.expose()).ok())
            .collect();
        let status = |(place, key): (usize, &Key)| KeyStatus {
            id: key.id(),
            bits: key.bits(),
            primary: place == 0,
            configured: configured.contains(key),
        };
        keyring.iter().enumerate().map(status).collect()
    }

    /// Adds a key to the end of the keyring, so that the node can decrypt messages that use it.
    ///
    /// To rotate a key, call this on every node, then [`use_key`](Self::use_key) on every node, then
    /// [`remove_key`](Self::remove_key) on every node. Add the key to the configuration too, or it is lost on restart.
    ///
    /// # Errors
    /// Returns [`KeyChangeError`] if the key cannot be added. A node that has no keys rejects its first one.
    pub async fn install_key(&self, key: Key) -> Result<(), KeyChangeError> {
        self.change_keys(ChangeKeys::Install(key)).await
    }

    /// Makes this key the primary key, which encrypts outgoing messages. Install the key on every node first.
    ///
    /// # Errors
    /// Returns [`KeyChangeError`] if the key is not installed or the keyring cannot be changed.
    pub async fn use_key(&self, id: &str) -> Result<(), KeyChangeError> {
        self.change_keys(ChangeKeys::Use(id.to_owned())).await
    }

    /// Removes a key, so that messages encrypted with it are rejected. Switch every node to another key first.
    ///
    /// # Errors
    /// Returns [`KeyChangeError`] if the key cannot be removed. The primary key can never be removed.
    pub async fn remove_key(&self, id: &str) -> Result<(), KeyChangeError> {
        self.change_keys(ChangeKeys::Remove(id.to_owned())).await
    }

    /// Returns the holder of the keys. Without gossip, only the message ports use them.
    fn wire_options(&self) -> Option<&WireOptions> {
        #[cfg(feature = "messages")]
        if self.system.gossip.is_none() && !self.config().memberlist.encryption_keys.is_empty() {
            return Some(&*self.system.sharding.sockets.wire);
        }
        self.system.gossip.as_ref().map(|gossip| &*gossip.transport.wire)
    }

    async fn change_keys(&self, change: ChangeKeys) -> Result<(), KeyChangeError> {
        let Some(gossip) = &self.system.gossip else {
            return self.wire_options().ok_or(KeyChangeError::NoGossip)?.change_keys(&change).map(drop);
        };
        ask_once(gossip.membership.clone(), change).await.unwrap_or_else(|unanswered| match unanswered {
            AskError::Died => Err(KeyChangeError::Interrupted),
            AskError::Closed => Err(KeyChangeError::Closed),
        })
    }
}
