//! What nodes tell each other about their copies of a scope, and about their disks. This is a wire format.

use prost::Message;

use super::lineage::Lineage;
use super::record::DurableMember;
use super::roster::{Storage, Version};

/// How complete a node's copy of a scope is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub(crate) enum Standing {
    /// The node has not registered the scope's type.
    Unregistered = 0,
    /// The node holds back operations on the scope.
    CatchingUp = 1,
    /// The node serves its copy, but could not check it because it was alone or a member was unreachable.
    Unchecked = 2,
    /// The node has caught up, so others can catch up from it.
    Source = 3,
}

/// A node's copy of a scope.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Summary {
    #[prost(enumeration = "Standing", tag = "1")]
    pub(crate) standing: i32,
    /// The number of keys, including deleted ones.
    #[prost(uint64, tag = "2")]
    pub(crate) keys: u64,
    /// The sum of the keys' digests, or `None` while some are out of date or a disk is being read.
    #[prost(fixed64, optional, tag = "3")]
    pub(crate) sum: Option<u64>,
    #[prost(bool, tag = "4")]
    pub(crate) leaving: bool,
    /// The node's `max_keys`.
    #[prost(uint64, tag = "5")]
    pub(crate) max_keys: u64,
    /// The node's `max_bytes`.
    #[prost(uint64, tag = "6")]
    pub(crate) max_bytes: u64,
    /// Identifies the node's process.
    #[prost(fixed64, optional, tag = "7")]
    pub(crate) process: Option<u64>,
}

/// What a node knows about the disks of a scope.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Report {
    #[prost(message, required, tag = "1")]
    pub(crate) lineage: Lineage,
    /// The node's disk, while it may have keys that the summary lacks.
    #[prost(message, optional, tag = "2")]
    pub(crate) unloaded: Option<Unloaded>,
    /// Whether the node has decided to merge its disk.
    #[prost(bool, tag = "3")]
    pub(crate) has_loaded: bool,
    /// The number of pairs in pages that the node has rejected since it started.
    #[prost(uint64, tag = "4")]
    pub(crate) rejected: u64,
    /// The id of the copy's run. `None` from a node that has no copy.
    #[prost(fixed64, optional, tag = "5")]
    pub(crate) run: Option<u64>,
    /// `None` from a node that has no copy, or has registered a wider scope.
    #[prost(message, optional, tag = "6")]
    pub(crate) seat: Option<Seat>,
}

/// How a node takes part in the rounds of a scope.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Seat {
    /// The id of the node's disk, once the copy in memory contains it.
    #[prost(fixed64, optional, tag = "1")]
    pub(crate) disk: Option<u64>,
    /// Whether that disk cannot be written.
    #[prost(bool, tag = "2")]
    pub(crate) has_failed: bool,
    /// Whether the process has been in a successful round under some version of its roster.
    #[prost(bool, tag = "3")]
    pub(crate) kept_running: bool,
    /// Whether it has been in one under the current version.
    #[prost(bool, tag = "4")]
    pub(crate) is_checked: bool,
}

impl Seat {
    pub(crate) const fn storage(self) -> Storage {
        match self.disk {
            None => Storage::Memory,
            Some(id) if self.has_failed => Storage::FailedDisk(id),
            Some(id) => Storage::Disk(id),
        }
    }
}

/// Fields of the record on a disk that is not loaded yet.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Unloaded {
    /// Unknown until the disk is open.
    #[prost(int64, optional, tag = "1")]
    pub(crate) time: Option<i64>,
    #[prost(int64, tag = "2")]
    pub(crate) kept_since: i64,
    #[prost(message, repeated, tag = "3")]
    pub(crate) members: Vec<DurableMember>,
    /// The checksum of the id of the node that wrote the disk. The node may have another id by now.
    #[prost(fixed32, optional, tag = "4")]
    pub(crate) writer: Option<u32>,
    #[prost(message, optional, tag = "5")]
    pub(crate) roster: Option<Version>,
    /// Whether the disk was written under gossip keys that the cluster is not known to have used.
    #[prost(bool, tag = "6")]
    pub(crate) has_other_keys: bool,
}
