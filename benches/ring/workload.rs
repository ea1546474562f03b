//! The workload for instance rings and partition rings.

/// Lookups per timed batch.
pub(crate) const LOOKUPS: u32 = 20_000;

/// `SHARD` is the number of instances in a tenant's shard. `TENANTS` is the number of tenants whose shards are
/// requested repeatedly.
pub(crate) const SHARD: usize = 15;
pub(crate) const TENANTS: u32 = 1000;

/// The first key to look up. Tokens are generated from smaller numbers, so no key equals a token.
pub(crate) const KEYS: u32 = 1 << 31;

pub(crate) fn tenants(count: u32) -> Vec<String> {
    (0..count).map(|number| format!("tenant-{number}")).collect()
}
