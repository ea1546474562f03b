//! Why a node says about itself what it said before.

use annulus_core::swim::MAX_APPLICATION_META;

/// Why this node's meta was not changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MetaError {
    /// The node does not gossip.
    #[error("this node does not use the memberlist store, so it cannot gossip metadata")]
    NoGossip,
    /// It is longer than what the protocol carries.
    #[error("the metadata is {len} bytes long; the limit is {MAX_APPLICATION_META} bytes")]
    TooLong {
        /// Its length in bytes.
        len: usize,
    },
    /// The node is leaving, or has ended.
    #[error("the node has left or has ended")]
    Closed,
    /// The membership actor died over it each time that it was asked. It may be done or not; ask again.
    #[error("the membership actor restarted during the metadata update; try again")]
    Interrupted,
}
