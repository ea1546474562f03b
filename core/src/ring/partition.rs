//! Partition rings, in which partitions hold the tokens and instances jointly own the partitions.
//!
//! When data passes through a partitioned log such as Kafka, a key belongs to a partition rather than an instance, and
//! instances take over whole partitions. A partition ring has no heartbeats or zones. The health of a partition's
//! owners comes from their instance ring.
//!
//! - `desc`, `merge`, `codec`: the value (dskit's `PartitionRingDesc`), its merge and its wire format.
//! - `future_timestamps`, `admission`, `corrected_codec`: writes from wrong clocks and from stale peers.
//! - `tokens`: stored and derived tokens.
//! - `ring`, `shard`: lookups and tenant shards.
//! - `owners`, `replicas`: the instances that own and serve a partition.
//! - `health`: the health of the owners, and the faults that need an operator.
//! - `lifecycler`: an instance's maintenance of its partitions.
//! - `name`: the ring's name, which keeps services apart that have the default key.
//! - `saved`: the states that owners keep on disk.

mod admission;
mod codec;
mod corrected_codec;
mod desc;
pub(super) mod future_timestamps;
mod health;
mod lifecycler;
mod merge;
mod name;
mod owners;
mod replicas;
mod ring;
mod saved;
mod shard;
#[cfg(test)]
mod tests;
mod tokens;

pub use self::codec::{PARTITION_RING_CODEC_ID, PartitionRingCodec};
pub use self::corrected_codec::CorrectedPartitionCodec;
pub use self::desc::{OwnerState, Partition, PartitionError, PartitionOwner, PartitionRingDesc, PartitionState};
pub use self::future_timestamps::with_future_timestamps_reset;
pub use self::health::{OwnerHealth, PartitionFaults, PartitionMonitor};
pub use self::lifecycler::{PartitionConfig, PartitionLifecycler};
pub use self::merge::merge_partitions_dskit;
pub use self::replicas::PartitionReplicas;
pub use self::ring::PartitionRing;
pub use self::saved::SavedPartitions;
pub use self::shard::PartitionShard;
