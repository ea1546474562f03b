//! The results of requests about the gossip keys and the cluster label.

use annulus_core::wire::KeyError;

/// The error returned when the gossip keys of a running node cannot be changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum KeyChangeError {
    /// The node does not gossip, and has no keys for message ports.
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
