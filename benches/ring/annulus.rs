//! Operations on a snapshot. `interop/dskit-ring-bench` measures the same figures with dskit's ring.

use std::future::ready;
use std::hint::black_box;
use std::sync::Arc;
use std::time::Duration;

use annulus::RingHandle;
use annulus::clock::Now;
use annulus::ring::{Desc, Operation, Replicas, RingInstance, RingOptions, Snapshot};
use annulus_testkit::measure::large_ring::{self, scramble};
use annulus_testkit::measure::timing::nanos;
use anyhow::Result;
use futures_util::FutureExt as _;
use serde_json::{Value, json};

use crate::workload::{
    HEARTBEAT_TIMEOUT, KEYS, LOOKUPS, SHARD, TENANTS, fresh_keys, many_tenants, tenants, unseen_tenants,
};
use crate::{Size, partitions};

/// The number of keys in one batch lookup.
const TOGETHER: usize = 100;

/// The number of keys used to check that Annulus and dskit choose the same owners.
const SAMPLE: u32 = 1 << 16;

/// Measures a ring of this size. Times are in nanoseconds. The checksums come from `handle`, the running node's ring.
pub(crate) fn measure(size: Size, handle: &RingHandle) -> Result<Value> {
    let desc = large_ring::desc(size.instances, size.tokens);
    let now = Now::read().unix;
    let options = RingOptions { zone_awareness: true, heartbeat_timeout: HEARTBEAT_TIMEOUT, ..RingOptions::default() };
    let ring = Arc::new(Snapshot::build(&desc, &options, now));
    let middle = size.instances / 2;
    let date = now.as_secs() as i64 + 1;
    let one_lookup = |nanos: f64| nanos / f64::from(LOOKUPS);
    let mut figures = json!({
        "replicas": one_lookup(nanos(|| (), |()| look_up(&ring, LOOKUPS))),
        "get_each": one_lookup(nanos(|| (), |()| look_up_together(&ring))),
        "get_chained": one_lookup(nanos(|| (), |()| look_up_chained(&ring))),
        "healthy_set": nanos(|| (), |()| ring.get_all(Operation::Read)),
        "shard_chosen": nanos(unseen_tenants(), |tenant| ring.shuffle_shard(tenant, SHARD)),
        "few_tenants": random_tenants(Snapshot::build(&desc, &options, now), TENANTS),
        "many_tenants": random_tenants(Snapshot::build(&desc, &options, now), many_tenants(size.tokens)),
        "batch_100": batch(&ring, 100),
        "batch_5000": batch(&ring, 5000),
        "changed": updates(&ring, &desc, &large_ring::without(&desc, middle), now),
        "heartbeat": updates(&ring, &desc, &large_ring::with_heartbeat(&desc, middle, date), now),
        "shards": shards(handle),
        "owners": owners(handle)?,
    });
    partitions::measure(&desc, &mut figures);
    Ok(figures)
}

/// Looks up keys that do not depend on earlier results, so that the CPU can overlap the lookups.
fn look_up(ring: &Snapshot, count: u32) {
    let first = fresh_keys();
    for key in first..first + count {
        drop(black_box(ring.replicas(scramble(key), Operation::Write)));
    }
}

/// Looks up keys in batches the size of a small request.
fn look_up_together(ring: &Snapshot) {
    let first = fresh_keys();
    for first in (first..first + LOOKUPS).step_by(TOGETHER) {
        let keys: [u32; TOGETHER] = std::array::from_fn(|place| scramble(first + place as u32));
        ring.replicas_of_each(&keys, Operation::Write).for_each(|answer| drop(black_box(answer)));
    }
}

/// Looks up keys that each depend on the previous result.
fn look_up_chained(ring: &Snapshot) {
    let mut key = fresh_keys();
    for _ in 0..LOOKUPS {
        let owner = |owners: Replicas<'_>| owners.ids().next().map_or(0, str::len);
        key += ring.replicas(scramble(key), Operation::Write).map_or(0, owner) as u32;
    }
    black_box(key);
}

/// Returns the nanoseconds per ring update, alternating between two values.
fn updates(ring: &Snapshot, desc: &Desc, changed: &Desc, now: Duration) -> f64 {
    let mut current = ring.with_health(desc, now);
    let mut back = false;
    let update = |(): &mut ()| {
        current = current.with_health(if back { desc } else { changed }, now);
        back = !back;
    };
    nanos(|| (), update)
}

/// Returns the nanoseconds per lookup in the shard of a random one of `count` tenants. Each tenant has had a lookup.
fn random_tenants(ring: Snapshot, count: u32) -> f64 {
    let ring = Arc::new(ring);
    let tenants = tenants(count);
    let get = |tenant: &str, key: u32| drop(black_box(ring.shuffle_shard(tenant, SHARD).get(key, Operation::Write)));
    tenants.iter().for_each(|tenant| get(tenant, KEYS));
    let look_up = |(): &mut ()| {
        let first = fresh_keys();
        for key in (first..first + LOOKUPS).map(scramble) {
            get(&tenants[(scramble(key) % count) as usize], key);
        }
    };
    nanos(|| (), look_up) / f64::from(LOOKUPS)
}

/// Times a batch operation over `count` keys. The calls to the keys' owners return immediately.
fn batch(ring: &Snapshot, count: u32) -> f64 {
    let keys: Vec<u32> = (KEYS..KEYS + count).map(scramble).collect();
    let call = |_: &RingInstance, _: &[usize]| ready(Ok::<(), ()>(()));
    nanos(|| (), |()| ring.batch(Operation::Write, &keys, call).now_or_never())
}

/// Returns a checksum of all tenants' shards.
fn shards(ring: &RingHandle) -> u64 {
    let index = |id: &str| id.rsplit('-').next().and_then(|index| index.parse::<u32>().ok()).unwrap_or(u32::MAX);
    let mut sum = 0;
    for (number, tenant) in (0_u32..).zip(tenants(TENANTS)) {
        let shard = ring.shuffle_shard(&tenant, SHARD);
        sum += shard.ids().map(|id| u64::from(scramble(number << 16 ^ index(id)))).sum::<u64>();
    }
    sum
}

/// Returns a checksum of the owners of the sampled keys.
fn owners(ring: &RingHandle) -> Result<u64> {
    let mut sum = 0;
    for key in (KEYS..KEYS + SAMPLE).map(scramble) {
        for id in ring.get(key, Operation::Write)?.ids() {
            let index: u32 = id.rsplit('-').next().unwrap_or_default().parse()?;
            sum += u64::from(scramble(key ^ index));
        }
    }
    Ok(sum)
}
