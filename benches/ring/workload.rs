//! The workload for instance rings and partition rings.

use std::time::Duration;

/// Lookups per timed batch.
pub(crate) const LOOKUPS: u32 = 20_000;

/// `SHARD` is the number of instances in a tenant's shard. `TENANTS` is the number of tenants whose shards are
/// requested repeatedly.
pub(crate) const SHARD: usize = 15;
pub(crate) const TENANTS: u32 = 1000;

/// The first key to look up. Tokens are generated from smaller numbers, so no key equals a token.
pub(crate) const KEYS: u32 = 1 << 31;

/// The number of distinct keys in lookups that include hashing.
pub(crate) const NAMES: u32 = 1 << 16;

/// Keeps all instances healthy during the measurement.
pub(crate) const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

/// Returns a new starting key for each run, because repeated keys would always hit the CPU cache.
pub(crate) fn fresh_keys() -> u32 {
    KEYS + rand::random_range(0..1 << 30)
}

/// Returns a large number of tenants for instances with this many tokens. dskit needs about 700 MiB for their shards.
pub(crate) const fn many_tenants(tokens: usize) -> u32 {
    if tokens > 128 { 10_000 } else { 20_000 }
}

/// Returns a function that generates a new tenant on each call, so that its shard is never cached.
pub(crate) fn unseen_tenants() -> impl FnMut() -> String {
    let mut number = TENANTS;
    move || {
        number += 1;
        format!("tenant-{number}")
    }
}

pub(crate) fn tenants(count: u32) -> Vec<String> {
    (0..count).map(|number| format!("tenant-{number}")).collect()
}
