//! The workload for instance rings and partition rings.

/// Look-ups that are timed together.
pub(crate) const LOOKUPS: u32 = 20_000;

/// How many instances a tenant gets, and how many tenants there are whose shards are asked for again and again.
pub(crate) const SHARD: usize = 15;
pub(crate) const TENANTS: u32 = 1000;

/// The first key. Tokens come from smaller numbers, so no key is one.
pub(crate) const KEYS: u32 = 1 << 31;

pub(crate) fn tenants(count: u32) -> Vec<String> {
    (0..count).map(|number| format!("tenant-{number}")).collect()
}
