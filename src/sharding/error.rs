//! The errors of starting and using a shard table.

use std::time::Duration;

use annulus_core::sharding::Peer;

/// The reason why a shard table could not be started.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ShardingError {
    /// A setting of the builder is invalid.
    #[error("shard table {table:?}: {setting} {reason}")]
    #[non_exhaustive]
    Invalid {
        /// The table's name.
        table: String,
        /// The setting.
        setting: &'static str,
        /// What is wrong, and what to do.
        reason: String,
    },
    /// The settings conflict with those of other instances, or the lease table cannot be used.
    #[error("shard table {table:?}: {reason}")]
    #[non_exhaustive]
    Refused {
        /// The table's name.
        table: String,
        /// The conflict, and what to do.
        reason: String,
    },
    /// This node already runs a table of this name on this ring.
    #[error("shard table {0:?} was already started on this node; clone its handle instead")]
    AlreadyStarted(String),
    /// The node is leaving or has ended.
    #[error("the node is leaving or has ended")]
    Closed,
}

/// An error from a running shard table. An HTTP service responds to all of them with status 503.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ShardError {
    /// The shard does not run on this node.
    #[error("shard {shard} does not run on this node; {}", describe_owner(.owner.as_ref()))]
    #[non_exhaustive]
    NotLocal {
        /// The shard.
        shard: u32,
        /// The instance that runs the shard, or `None` while it is in transit.
        owner: Option<Peer>,
    },
    /// The shard had no usable owner within [`max_wait`](super::ShardingBuilder::max_wait).
    #[error("shard {shard} had no available owner within {}", humantime::format_duration(*.after))]
    #[non_exhaustive]
    Timeout {
        /// The shard.
        shard: u32,
        /// The time waited.
        after: Duration,
    },
    /// The limit of [`max_waiting`](super::ShardingBuilder::max_waiting) requests is reached.
    #[error("shard {shard} is in transit, and {limit} requests are already waiting on this node")]
    #[non_exhaustive]
    TooManyWaiting {
        /// The shard.
        shard: u32,
        /// The limit.
        limit: usize,
    },
    /// The node keeps its shards for now, because no other instance accepts shards.
    #[error("no other instance accepts shards; they move as soon as one does")]
    NoSuccessor,
    /// The drain was ended by [`resume`](super::ShardRouter::resume).
    #[error("the drain was ended before it finished")]
    Resumed,
    /// The node left the table, but the handoff did not finish within the handoff timeout.
    #[error("the handoff did not finish in time")]
    HandoffTimeout,
    /// This node cannot take part in the table, for this reason.
    #[error("{0}")]
    Refused(String),
    /// The node has ended, or the table was started again and has a new handle.
    #[error("the node has ended, or this handle belongs to a table that was stopped and started again")]
    Closed,
    /// A move of the leases, or its cancellation, failed for this reason.
    #[error("{0}")]
    LeaseMove(String),
    /// Balancing could not be paused or resumed, for this reason.
    #[error("{0}")]
    Balancing(String),
}

fn describe_owner(owner: Option<&Peer>) -> String {
    owner.map_or_else(|| "it is in transit".to_owned(), |peer| format!("it runs on {} at {}", peer.id, peer.addr))
}
