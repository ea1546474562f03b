//! Errors from updating a node's gossip metadata.

use annulus_core::swim::MAX_APPLICATION_META;

/// The error returned when this node's gossip metadata cannot be changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MetaError {
    /// The node does not gossip.
    #[error("this node does not use the memberlist store, so it cannot gossip metadata")]
    NoGossip,
    /// The metadata is too long. Gossip allows 512 bytes, of which the node reserves a part for its own entries.
    #[error("the metadata is {len} bytes long; the limit is {MAX_APPLICATION_META} bytes")]
    TooLong {
        /// The length of the metadata, in bytes.
        len: usize,
    },
    /// The node is leaving, or has ended.
    #[error("the node has left or has ended")]
    Closed,
    /// The membership actor crashed on every attempt. The change may or may not have been applied; retry it.
    #[error("the membership actor restarted during the metadata update; try again")]
    Interrupted,
}
