//! Partitions: parts of a data set, each with tokens of its own, that instances own together.
//!
//! Where data goes through a log with partitions, such as Kafka, a key belongs to a partition and not to an instance:
//! whoever comes or goes takes over whole partitions. The ring of partitions has no heartbeats and no zones. Which of
//! the owners of a partition serve is told by the instance ring that they are in as well.
//!
//! - `desc`: the value, dskit's `PartitionRingDesc`; `merge`: how copies of it join; `codec`: its bytes.
//! - `ring`: look-ups; `shard`: the partitions of a tenant; `owners`, `replicas`: who owns and serves a partition.
//! - `keeper`: what an instance does for its partitions.

mod codec;
mod desc;
mod keeper;
mod merge;
mod owners;
mod replicas;
mod ring;
mod shard;
#[cfg(test)]
mod tests;

pub use self::codec::{PARTITION_RING_CODEC_ID, PartitionRingCodec};
pub use self::desc::{
    OwnerState, Partition, PartitionError, PartitionOwner, PartitionRingDesc, PartitionState, UnknownPartitionState,
};
pub use self::keeper::{PartitionConfig, PartitionKeeper};
pub use self::merge::merge_partitions_dskit;
pub use self::replicas::PartitionReplicas;
pub use self::ring::PartitionRing;
pub use self::shard::PartitionShard;
