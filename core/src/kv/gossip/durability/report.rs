//! What nodes tell each other about their disks. This is a wire format.

use prost::Message;

use super::lineage::Lineage;
use super::record::DurableMember;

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
    /// The number of pairs that the node has rejected since it started.
    #[prost(uint64, tag = "4")]
    pub(crate) rejected: u64,
    /// The id of the copy's run. `None` before release 0.1.4.
    #[prost(fixed64, optional, tag = "5")]
    pub(crate) run: Option<u64>,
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
}
