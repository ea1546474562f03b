//! Benchmarks a partition ring that has one partition per instance, with that instance's tokens.

use annulus::ring::Desc;
use annulus::ring::partition::{PartitionRing, PartitionState};
use annulus_core::ring::partition::{Partition, PartitionRingDesc};
use annulus_testkit::measure::large_ring::scramble;
use annulus_testkit::measure::timing::nanos;
use serde_json::{Value, json};

use crate::workload::{SHARD, TENANTS, tenants, unseen_tenants};

/// Returns a partition ring with one partition per instance.
pub(crate) fn desc(instances: &Desc) -> PartitionRingDesc {
    let partition = |(id, one): (&std::sync::Arc<str>, &annulus_core::ring::Instance)| {
        let tokens = one.tokens.clone();
        let state = PartitionState::Active;
        let number = id.rsplit('-').next().and_then(|number| number.parse().ok()).unwrap_or_default();
        (number, Partition { tokens, state, state_timestamp: 1, ..Partition::default() })
    };
    let partitions = instances.instances.iter().map(partition).collect();
    PartitionRingDesc { partitions, ..PartitionRingDesc::default() }
}

/// Times the selection of shards, and adds the result and a checksum of all tenants' shards to `figures`.
pub(crate) fn measure(instances: &Desc, figures: &mut Value) {
    let ring = PartitionRing::new(&desc(instances));
    let choose = |tenant: &mut String| ring.shuffle_shard(tenant, SHARD);
    figures["partition_shard_chosen"] = json!(nanos(unseen_tenants(), choose));
    let few = tenants(TENANTS);
    let mut sum = 0_u64;
    for (number, tenant) in (0_u32..).zip(&few) {
        let numbers = ring.shuffle_shard(tenant, SHARD).partitions();
        sum += numbers.into_iter().map(|one| u64::from(scramble(number << 16 ^ one as u32))).sum::<u64>();
    }
    figures["partition_shards"] = json!(sum);
}
