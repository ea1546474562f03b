//! Benchmarks a partition ring that has one partition per instance, with that instance's tokens.

use std::hint::black_box;

use annulus::ring::Desc;
use annulus::ring::partition::{Partition, PartitionRing, PartitionRingDesc, PartitionState};
use annulus_testkit::measure::large_ring::scramble;
use annulus_testkit::measure::timing::nanos;
use serde_json::{Value, json};

use crate::workload::{KEYS, LOOKUPS, SHARD, TENANTS, tenants};

/// Benchmarks a partition ring built from `instances`, and adds the results to `figures`.
pub(crate) fn measure(instances: &Desc, figures: &mut Value) {
    let partition = |(id, one): (&std::sync::Arc<str>, &annulus::ring::Instance)| {
        let (tokens, state) = (one.tokens.clone(), PartitionState::Active);
        let number = id.rsplit('-').next().and_then(|number| number.parse().ok()).unwrap_or_default();
        (number, Partition { tokens, state, state_timestamp: 1, ..Partition::default() })
    };
    let partitions = instances.instances.iter().map(partition).collect();
    let ring = PartitionRing::new(&PartitionRingDesc { partitions, ..PartitionRingDesc::default() });
    let look_up = |(): &mut ()| {
        for key in KEYS..KEYS + LOOKUPS {
            black_box(ring.partition_for_key(scramble(key)));
        }
    };
    let shard = |names: &[String]| {
        let mut next = 0;
        let choose = |(): &mut ()| {
            next += 1;
            ring.shuffle_shard(&names[next % names.len()], SHARD)
        };
        nanos(|| (), choose)
    };
    figures["partition_get"] = json!(nanos(|| (), look_up) / f64::from(LOOKUPS));
    figures["partition_shard_chosen"] = json!(shard(&tenants(16 * TENANTS)));
    let few = tenants(TENANTS);
    let mut sum = 0_u64;
    for (number, tenant) in (0_u32..).zip(&few) {
        let numbers = ring.shuffle_shard(tenant, SHARD).partitions();
        sum += numbers.into_iter().map(|one| u64::from(scramble(number << 16 ^ one as u32))).sum::<u64>();
    }
    figures["partition_shards"] = json!(sum);
    figures["partition_shard_known"] = json!(shard(&few));
}
