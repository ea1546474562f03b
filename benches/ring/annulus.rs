//! The Annulus side. `interop/dskit-ring-bench` measures the same figures with dskit's ring.

use std::future::ready;
use std::hint::black_box;
use std::sync::{Arc, Barrier};
use std::thread;
use std::time::{Duration, Instant};

use annulus::clock::Now;
use annulus::ring::{Desc, Operation, Replicas, RingInstance, RingOptions, Snapshot};
use annulus_testkit::measure::large_ring::{self, scramble};
use annulus_testkit::measure::timing::{median, nanos};
use anyhow::Result;
use futures_util::FutureExt as _;
use serde_json::{Value, json};

use crate::workload::{KEYS, LOOKUPS, SHARD, TENANTS, tenants};
use crate::{Size, partitions};

/// Lookups per thread, enough to make thread startup negligible.
const THREAD_LOOKUPS: u32 = 100_000;

/// The number of keys in one batch lookup.
const TOGETHER: usize = 100;

/// The number of repetitions of the two-thread benchmark.
const THREAD_RUNS: usize = 11;

/// The number of keys used to check that Annulus and dskit choose the same owners.
const SAMPLE: u32 = 1 << 16;

/// Measures a ring of this size. Times are in nanoseconds.
pub(crate) fn measure(size: Size) -> Result<Value> {
    let now = Now::read().unix;
    let bytes = bytes(size, now);
    let desc = large_ring::desc(size.instances, size.tokens);
    let (ring, other) = (build(&desc, now), build(&desc, now));
    // The random generator allocates on first use, so call it before counting allocations.
    fresh_keys();
    let allocations = allocation_counter::measure(|| look_up(&ring, LOOKUPS)).count_total;
    let (middle, date) = (size.instances / 2, now.as_secs() as i64 + 1);
    let one_lookup = |nanos: f64| nanos / f64::from(LOOKUPS);
    let [shared, apart] = two_threads([[&ring, &ring], [&ring, &other]]);
    let mut figures = json!({
        "get": one_lookup(nanos(|| (), |()| look_up(&ring, LOOKUPS))),
        "get_each": one_lookup(nanos(|| (), |()| look_up_together(&ring))),
        "get_owned": one_lookup(nanos(|| (), |()| look_up_owned(&ring, LOOKUPS))),
        "get_chained": one_lookup(nanos(|| (), |()| look_up_chained(&ring))),
        "get_shared": shared,
        "get_apart": apart,
        "get_allocations": allocations as f64 / f64::from(LOOKUPS),
        "healthy_set": nanos(|| (), |()| ring.get_all(Operation::Read)),
        "shard_chosen": shard_chosen(&ring),
        "shard_known": shard_known(&ring),
        "shard_get": one_lookup(shard_get(&ring)),
        "shards": shards(&ring),
        "batch_100": batch(&ring, 100),
        "batch_5000": batch(&ring, 5000),
        "changed": updates(&ring, &desc, &large_ring::without(&desc, middle), now),
        "heartbeat": updates(&ring, &desc, &large_ring::with_heartbeat(&desc, middle, date), now),
        "bytes_per_token": bytes / (size.instances * size.tokens) as f64,
        "owners": owners(&ring)?,
    });
    partitions::measure(&desc, &mut figures);
    Ok(figures)
}

/// Runs `count` lookups without timing them.
pub(crate) fn only_look_up(size: Size, count: u32) {
    look_up(&build(&large_ring::desc(size.instances, size.tokens), Now::read().unix), count);
}

fn build(desc: &Desc, now: Duration) -> Arc<Snapshot> {
    let options = RingOptions {
        zone_awareness: true,
        // Keep all instances healthy during the measurement.
        heartbeat_timeout: Duration::from_secs(24 * 60 * 60),
        ..RingOptions::default()
    };
    Arc::new(Snapshot::build(desc, &options, now))
}

/// Returns the memory that a ring retains when it is the only owner of its value.
fn bytes(size: Size, now: Duration) -> f64 {
    let mut kept = None;
    let counted =
        allocation_counter::measure(|| kept = Some(build(&large_ring::desc(size.instances, size.tokens), now)));
    drop(kept);
    counted.bytes_current as f64
}

/// Returns a new starting key for each run, because repeated keys would always hit the CPU cache.
fn fresh_keys() -> u32 {
    KEYS + rand::random_range(0..1 << 30)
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

/// Looks up keys with the API that returns owned results, each of which keeps the ring snapshot alive.
fn look_up_owned(ring: &Arc<Snapshot>, count: u32) {
    let first = fresh_keys();
    for key in first..first + count {
        drop(black_box(ring.get(scramble(key), Operation::Write)));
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

/// Returns the nanoseconds per lookup for each pair of rings, with two concurrent threads that each use one ring of the
/// pair. Runs alternate between the pairs, so that both are measured under the same system load.
fn two_threads(pairs: [[&Arc<Snapshot>; 2]; 2]) -> [f64; 2] {
    let run = |[one, other]: [&Arc<Snapshot>; 2]| {
        let start = Barrier::new(2);
        let timed = |ring| {
            start.wait();
            let began = Instant::now();
            look_up(ring, THREAD_LOOKUPS);
            began.elapsed()
        };
        let took = thread::scope(|scope| {
            let one = scope.spawn(|| timed(one));
            timed(other) + one.join().unwrap_or_default()
        });
        took.as_nanos() as f64 / 2.0 / f64::from(THREAD_LOOKUPS)
    };
    let runs: Vec<[f64; 2]> = (0..THREAD_RUNS).map(|_| pairs.map(run)).collect();
    [0, 1].map(|pair| median(runs.iter().map(|run| run[pair])))
}

/// Returns the nanoseconds per ring update, alternating between two values.
fn updates(ring: &Snapshot, desc: &Desc, changed: &Desc, now: Duration) -> f64 {
    let (mut current, mut back) = (ring.with_health(desc, now), false);
    let update = |(): &mut ()| {
        current = current.with_health(if back { desc } else { changed }, now);
        back = !back;
    };
    nanos(|| (), update)
}

/// Times shard selection, with enough tenants that the cache always misses.
fn shard_chosen(ring: &Arc<Snapshot>) -> f64 {
    let (tenants, mut next) = (tenants(16 * TENANTS), 0);
    let choose = |(): &mut ()| {
        next += 1;
        ring.shuffle_shard(&tenants[next % tenants.len()], SHARD)
    };
    nanos(|| (), choose)
}

fn shard_known(ring: &Arc<Snapshot>) -> f64 {
    let (tenants, mut next) = (tenants(TENANTS), 0);
    tenants.iter().for_each(|tenant| drop(ring.shuffle_shard(tenant, SHARD)));
    let choose = |(): &mut ()| {
        next += 1;
        ring.shuffle_shard(&tenants[next % tenants.len()], SHARD)
    };
    nanos(|| (), choose)
}

/// Times lookups in one shard.
fn shard_get(ring: &Arc<Snapshot>) -> f64 {
    let shard = ring.shuffle_shard("tenant-0", SHARD);
    let look_up = |(): &mut ()| {
        for key in KEYS..KEYS + LOOKUPS {
            drop(black_box(shard.get(scramble(key), Operation::Write)));
        }
    };
    nanos(|| (), look_up)
}

/// Times a batch operation over `count` keys. The calls to the keys' owners return immediately.
fn batch(ring: &Snapshot, count: u32) -> f64 {
    let keys: Vec<u32> = (KEYS..KEYS + count).map(scramble).collect();
    let call = |_: &RingInstance, _: &[usize]| ready(Ok::<(), ()>(()));
    nanos(|| (), |()| ring.batch(Operation::Write, &keys, call).now_or_never())
}

/// Returns a checksum of all tenants' shards.
fn shards(ring: &Arc<Snapshot>) -> u64 {
    let index = |id: &str| id.rsplit('-').next().and_then(|index| index.parse::<u32>().ok()).unwrap_or(u32::MAX);
    let mut sum = 0;
    for (number, tenant) in (0_u32..).zip(tenants(TENANTS)) {
        let shard = ring.shuffle_shard(&tenant, SHARD);
        sum += shard.ids().map(|id| u64::from(scramble(number << 16 ^ index(id)))).sum::<u64>();
    }
    sum
}

/// Returns a checksum of the owners of the sampled keys.
fn owners(ring: &Arc<Snapshot>) -> Result<u64> {
    let mut sum = 0;
    for key in (KEYS..KEYS + SAMPLE).map(scramble) {
        for id in ring.get(key, Operation::Write)?.ids() {
            let index: u32 = id.rsplit('-').next().unwrap_or_default().parse()?;
            sum += u64::from(scramble(key ^ index));
        }
    }
    Ok(sum)
}
