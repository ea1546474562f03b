//! The requests that read and write the records in a lease store.

use crate::claims::lease_record::{Lane, Record};

/// One of a node's lease stores, by its position in that node's configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Side {
    /// The first or only store.
    First,
    /// The second store.
    Second,
}

impl Side {
    pub(in crate::sharding) const fn other(self) -> Self {
        match self {
            Self::First => Self::Second,
            Self::Second => Self::First,
        }
    }
}

/// A request to the lease store. The caller must answer each one, with [`Response::Failed`] after a timeout.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Request {
    /// The store.
    pub side: Side,
    /// Identifies the key to access, and which part of the protocol receives the response.
    pub lane: Lane,
    /// The operation.
    pub operation: Operation,
}

/// An operation on the lease store.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Operation {
    /// A linearizable read.
    Read,
    /// A compare-and-swap.
    Write {
        /// The new value.
        record: Record,
        /// The version that the key must have, or `None` if it must not exist.
        expected: Option<u64>,
    },
    /// An unconditional delete.
    Delete,
    /// A listing of the numbers that follow the key in other keys.
    List,
}

/// The result of an [`Operation`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Response {
    /// The key has this record and version.
    Found(Record, u64),
    /// The key does not exist.
    Absent,
    /// The write succeeded and created this version.
    Written(u64),
    /// The key did not have the expected version.
    Conflict,
    /// The sessions with these ids exist.
    Listed(Vec<u64>),
    /// The request failed for this reason. A write may have been applied, or may be applied later.
    Failed(String),
}

impl Response {
    /// Describes a response that its request cannot use.
    pub(super) fn into_error(self) -> String {
        match self {
            Self::Failed(reason) => reason,
            _ => "the store returned an unexpected result".to_owned(),
        }
    }
}
