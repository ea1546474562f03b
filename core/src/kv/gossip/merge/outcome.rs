//! Where a received pair comes from, and what becomes of it.

use crate::kv::gossip::state::Origin;
use crate::kv::gossip::{GossipConfig, GossipStats, MessageWay};
use crate::kv::pair::MAX_VALUE_LEN;
use crate::kv::value::ValueError;

/// The source of a pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// A broadcast, or a request to confirm a change.
    Broadcast,
    Repair,
    PushPull,
    /// The push/pull of a join.
    Join,
    /// A page of a transfer.
    Page,
    Disk {
        /// Whether the store's limits are lower than those under which the row was written.
        has_lower_limits: bool,
    },
}

impl Source {
    pub(super) const fn origin(self) -> Origin {
        match self {
            Self::Broadcast | Self::Repair | Self::PushPull => Origin::PEER,
            Self::Join | Self::Page => Origin::PEER.quiet(),
            Self::Disk { has_lower_limits } => Origin { is_trusted: !has_lower_limits, ..Origin::PEER.quiet() },
        }
    }

    pub(super) const fn way(self) -> MessageWay {
        match self {
            Self::Broadcast => MessageWay::Broadcast,
            Self::Repair => MessageWay::Repair,
            Self::PushPull | Self::Join | Self::Page | Self::Disk { .. } => MessageWay::PushPull,
        }
    }
}

/// The result of merging a valid pair. If the results of its parts differ, the greatest applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Outcome {
    /// The key has kept its version.
    Unchanged,
    Changed,
    /// [Admission](crate::kv::admission) has objected to some entries.
    Refused,
    /// The pair, or a part of it, was dropped.
    Exceeds(Limit),
}

/// A limit of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Limit {
    Keys,
    Bytes,
    /// The value would have `size` bytes.
    Value {
        size: usize,
    },
}

impl Limit {
    pub(super) fn reason(self, config: &GossipConfig) -> String {
        match self {
            Self::Keys => format!("the limit of {} keys is reached, counting deleted keys", config.max_keys),
            Self::Bytes => format!("all values together would exceed the limit of {} bytes", config.max_bytes),
            Self::Value { size } => {
                format!("the merged value would have {size} bytes, more than the limit of {MAX_VALUE_LEN}")
            }
        }
    }
}

/// The reason why a pair was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    /// The bytes are not a pair.
    Malformed,
    /// The key has no codec, or another one.
    Key,
    /// A delete has no valid time.
    Time,
    /// The codec refused the value, or its type differs from the stored one.
    Value,
    /// Application code panicked.
    Panicked,
    /// Application code has recently panicked on this key.
    Quarantined,
}

impl Rejection {
    pub(super) const fn count(self, stats: &mut GossipStats) {
        match self {
            Self::Malformed => stats.invalid_pair += 1,
            Self::Key => stats.invalid_key += 1,
            Self::Time => stats.invalid_time += 1,
            Self::Value => stats.invalid_value += 1,
            Self::Panicked => stats.panicked += 1,
            Self::Quarantined => stats.quarantined += 1,
        }
    }
}

impl From<ValueError> for Rejection {
    fn from(error: ValueError) -> Self {
        match error {
            ValueError::Type(_) => Self::Value,
            ValueError::Panicked(_) => Self::Panicked,
        }
    }
}
