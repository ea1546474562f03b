#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;

use rand::rngs::SmallRng;
use rand::{Rng, RngExt, SeedableRng};

use super::resident::MAX_RESIDENT_BYTES;
use super::*;
use crate::ring::{Desc, Instance, InstanceState, LookupStrategy, Operation, Placement, Snapshot, Strategy};

const NOW: i64 = 1_000_000;

fn at(second: i64) -> Duration {
    Duration::from_secs(second as u64)
}

fn instance(rng: &mut impl Rng, zone: u32, registered: i64) -> Instance {
    let mut one = Instance {
        zone: format!("zone-{zone}").into(),
        timestamp: NOW,
        registered_timestamp: registered,
        tokens: (0..32).map(|_| rng.random()).collect(),
        ..Instance::default()
    };
    one.normalize();
    one
}

/// Returns a ring with this many instances in three zones.
fn ring(rng: &mut impl Rng, instances: u32) -> Desc {
    let all = (0..instances).map(|number| (format!("n{number:03}").into(), instance(rng, number % 3, 1000)));
    Desc { instances: all.collect(), ..Desc::default() }
}

fn snapshot(desc: &Desc, zone_awareness: bool) -> Arc<Snapshot> {
    let options = RingOptions { zone_awareness, ..RingOptions::default() };
    Arc::new(Snapshot::build(desc, &options, at(NOW)))
}

fn ids(shard: &crate::ring::Shard) -> BTreeSet<String> {
    shard.ids().map(str::to_owned).collect()
}

#[test]
fn one_instance_more_or_less_changes_one_member_at_most() {
    let rng = &mut SmallRng::seed_from_u64(3);
    for round in 0..40 {
        let before = ring(rng, 30);
        let mut after = before.clone();
        match round % 3 {
            0 => drop(after.instances.remove("n007")),
            1 => drop(after.instances.insert("n030".into(), instance(rng, round % 3, NOW))),
            _ => after.instances.get_mut("n007").unwrap().read_only = true,
        }
        let before = snapshot(&before, round % 2 == 0);
        let after = snapshot(&after, round % 2 == 0);
        for tenant in 0..50 {
            let shard = |ring: &Arc<Snapshot>| ids(&ring.shuffle_shard(&format!("tenant-{tenant}"), 6));
            let (before, after) = (shard(&before), shard(&after));
            assert!(before.difference(&after).count() <= 1, "{before:?} {after:?}");
            assert!(after.difference(&before).count() <= 1, "{before:?} {after:?}");
        }
    }
}

#[test]
fn a_larger_shard_contains_the_smaller_ones_and_is_spread_over_the_zones() {
    let ring = snapshot(&ring(&mut SmallRng::seed_from_u64(4), 30), true);
    for tenant in 0..50 {
        let mut smaller = BTreeSet::new();
        for size in 1..=33 {
            let shard = ring.shuffle_shard(&format!("tenant-{tenant}"), size);
            assert_eq!(shard.len(), size.next_multiple_of(3).min(30));
            for zone in ["zone-0", "zone-1", "zone-2"] {
                assert_eq!(shard.instances().filter(|one| *one.zone == *zone).count(), shard.len() / 3);
            }
            let larger = ids(&shard);
            assert!(smaller.is_subset(&larger));
            smaller = larger;
        }
    }
}

/// After any ring changes, the read shard includes every remaining instance that was in the shard in the last hour.
#[test]
fn lookback_shard_includes_all_previously_written_instances() {
    let rng = &mut SmallRng::seed_from_u64(5);
    for round in 0..30 {
        let mut desc = ring(rng, 20);
        let mut written: Vec<BTreeSet<String>> = Vec::new();
        for step in 0..12 {
            let now = NOW + step * 300;
            match rng.random_range(0..4) {
                0 => {
                    let id = format!("new-{step}");
                    drop(desc.instances.insert(id.into(), instance(rng, step as u32 % 3, now)));
                }
                1 => {
                    let ids: Vec<_> = desc.instances.keys().cloned().collect();
                    drop(desc.instances.remove(&ids[rng.random_range(0..ids.len())]));
                }
                _ => {
                    let ids: Vec<_> = desc.instances.keys().cloned().collect();
                    let mut one = desc.instances.get_mut(&ids[rng.random_range(0..ids.len())]).unwrap();
                    one.read_only = !one.read_only;
                    one.read_only_updated_timestamp = now;
                }
            }
            let ring = snapshot(&desc, round % 2 == 0);
            written.push(ids(&ring.shuffle_shard("tenant", 6)));
            // Query the same time twice, then later times using the cached shard.
            for later in [0, 0, 7, 299] {
                let read = ids(&ring.shuffle_shard_with_lookback("tenant", 6, at(3600), at(now + later)));
                for shard in &written {
                    let there = shard.iter().filter(|id| desc.instances.contains_key(id.as_str()));
                    let missing: Vec<_> = there.filter(|id| !read.contains(*id)).collect();
                    assert!(missing.is_empty(), "round {round}, step {step}: {missing:?} are not in {read:?}");
                }
                let anew = snapshot(&desc, round % 2 == 0);
                assert_eq!(read, ids(&anew.shuffle_shard_with_lookback("tenant", 6, at(3600), at(now + later))));
            }
        }
    }
}

/// A shard behaves like a ring that contains only the shard's members.
#[test]
fn shard_lookups_match_a_ring_of_only_the_shard_members() {
    let rng = &mut SmallRng::seed_from_u64(6);
    for round in 0..20 {
        let zone_awareness = round % 2 == 0;
        let mut desc = ring(rng, 24);
        for (id, state) in [("n003", InstanceState::Leaving), ("n008", InstanceState::Joining)] {
            desc.instances.get_mut(id).unwrap().state = state;
        }
        desc.instances.get_mut("n010").unwrap().timestamp = 5;
        desc.instances.get_mut("n011").unwrap().read_only = round % 3 == 0;
        let ring = snapshot(&desc, zone_awareness);
        for size in [3, 9, 0] {
            let shard = ring.shuffle_shard(&format!("tenant-{round}"), size);
            let mut alone = desc.clone();
            alone.instances.retain(|id, _| shard.contains(id));
            let alone = snapshot(&alone, zone_awareness);
            // There are enough lookups that the first ones walk the shard and the later ones use its index.
            for op in Operation::ALL {
                let show = |set: Result<crate::ring::ReplicationSet, _>| format!("{set:?}");
                assert_eq!(show(shard.get_all(op)), show(alone.get_all(op)));
                for _ in 0..100 {
                    let key = rng.random();
                    assert_eq!(show(shard.get(key, op)), show(alone.get(key, op)));
                    assert_eq!(shard.owner(key, op).map(|one| &one.id), alone.owner(key, op).map(|one| &one.id));
                }
            }
        }
    }
}

#[test]
fn shards_are_cached_and_the_full_shard_is_shared_across_tenants() {
    let desc = ring(&mut SmallRng::seed_from_u64(8), 12);
    let options = RingOptions::default();
    let table = InstanceTable::of(&desc, &options, &InstanceTable::default());
    let topology = Topology::build(&table, &options, None);
    for shards in [ShardCache::new(1), without_resident_shards()] {
        let get = |tenant, size, lookback| shards.get(Request { tenant, size, lookback }, false, &table, &topology);
        let same = |one: CachedShard, other: CachedShard| std::ptr::eq(shards.members(&one), shards.members(&other));
        let hour = |now| Some((at(3600), now - 3600));
        assert!(same(get("a", 3, None), get("a", 3, None)));
        assert!(same(get("a", 3, hour(NOW)), get("a", 3, hour(NOW + 500))));
        assert!(!same(get("a", 3, None), get("b", 3, None)));
        assert!(!same(get("a", 3, None), get("a", 3, hour(NOW))));
        assert!(!same(get("a", 11, None), get("b", 11, None)));
        assert!(same(get("a", 12, None), get("b", 0, None)));
    }
}

/// Returns a cache whose first level has no memory left.
fn without_resident_shards() -> ShardCache {
    let shards = ShardCache::new(1);
    shards.resident.bytes.store(MAX_RESIDENT_BYTES, Ordering::Relaxed);
    shards
}

#[test]
fn both_cache_levels_return_each_tenants_own_shard() {
    let desc = ring(&mut SmallRng::seed_from_u64(9), 30);
    let options = RingOptions::default();
    let table = InstanceTable::of(&desc, &options, &InstanceTable::default());
    let topology = Topology::build(&table, &options, None);
    let ring = RingView { zones: &Zones::of(&table, &topology, false), table: &table, topology: &topology };
    let shards = ShardCache::new(2);
    // More tenants than slots, with names of every length up to 45 bytes.
    let tenants: Vec<String> = (0..10_000).map(|number| format!("{}{number}", "t".repeat(number % 42))).collect();
    for _ in 0..2 {
        let mut resident = 0;
        for (number, tenant) in tenants.iter().enumerate() {
            let size = 2 + number % 3;
            let shard = shards.get(Request::new(tenant, size), false, &table, &topology);
            assert_eq!(shards.members(&shard).members, ring.select(tenant, size, None).members, "{tenant}");
            resident += usize::from(matches!(shard, CachedShard::Resident(_)));
        }
        assert!((7000..=8192).contains(&resident), "{resident} shards are resident");
    }
}

#[test]
fn expired_lookback_shards_do_not_accumulate() {
    let mut desc = ring(&mut SmallRng::seed_from_u64(11), 30);
    let options = RingOptions::default();
    for number in 0..20 {
        desc.instances.get_mut(format!("n{number:03}").as_str()).unwrap().registered_timestamp = NOW + number;
    }
    let table = InstanceTable::of(&desc, &options, &InstanceTable::default());
    let topology = Topology::build(&table, &options, None);
    let ring = RingView { zones: &Zones::of(&table, &topology, false), table: &table, topology: &topology };
    let shards = ShardCache::new(3);
    let get = |lookback| shards.get(Request { tenant: "a", size: 6, lookback }, false, &table, &topology);
    // The registrations leave a fixed period one by one, while a second period differs in every request.
    for step in 0..=20 {
        for lookback in [3600, 7200 + step] {
            let shard = get(Some((at(lookback), NOW + step)));
            assert_eq!(shards.members(&shard).members, ring.select("a", 6, Some(NOW + step)).members);
        }
    }
    assert_eq!(shards.resident.bytes.load(Ordering::Relaxed), 0);
    assert!(shards.known.lock().young["a"].len() <= MAX_SHARDS_PER_TENANT);
    assert!(matches!(get(None), CachedShard::Resident(_)));
    assert!(matches!(get(Some((at(3600), NOW))), CachedShard::Evictable(_)));
}

#[test]
fn a_busy_shard_is_indexed_if_memory_allows() {
    let desc = ring(&mut SmallRng::seed_from_u64(8), 12);
    let options = RingOptions::default();
    let table = InstanceTable::of(&desc, &options, &InstanceTable::default());
    let topology = Topology::build(&table, &options, None);
    let shards = ShardCache::new(1);
    let is_indexed_after = |tenant, lookups| {
        let shard = shards.get(Request::new(tenant, 3), false, &table, &topology);
        let part = shards.members(&shard);
        (0..lookups).for_each(|_| assert_eq!(shards.topology(part, &table, &options, &topology).tokens(), 96));
        part.indexed().is_some()
    };
    assert!(!is_indexed_after("a", 96 / TOKENS_PER_WALK));
    assert!(is_indexed_after("a", 1));
    shards.index_bytes.store(MAX_INDEX_BYTES, Ordering::Relaxed);
    assert!(!is_indexed_after("b", 100));
    assert_eq!(shards.index_bytes.load(Ordering::Relaxed), MAX_INDEX_BYTES);
}

/// `Shard::get` reads the index of a busy shard. A shard's first lookup always walks its tokens.
#[test]
fn indexed_shards_agree_with_the_plain_walk() {
    let rng = &mut SmallRng::seed_from_u64(10);
    for round in 0..60 {
        let mut desc = ring(rng, 4 + round % 17);
        let contested = desc.instances["n000"].tokens.clone();
        for id in desc.instances.keys().cloned().collect::<Vec<_>>() {
            let mut one = desc.instances.get_mut(&id).unwrap();
            match rng.random_range(0..20) {
                0 => one.state = InstanceState::Joining,
                1 => one.state = InstanceState::Leaving,
                2 => one.timestamp = 5,
                3 => one.read_only = true,
                4 => one.tokens = contested.clone(),
                5 => one.state = InstanceState::READONLY,
                6 => one.zone = "".into(),
                _ => {}
            }
        }
        let options = RingOptions {
            zone_awareness: rng.random(),
            replication_factor: rng.random_range(1..=5),
            lookup_strategy: if rng.random() { LookupStrategy::Dskit } else { LookupStrategy::Annulus },
            placement: if round % 4 == 0 { Placement::Cortex } else { Placement::Dskit },
            ..RingOptions::default()
        };
        let size = rng.random_range(1..10);
        let build = || Arc::new(Snapshot::build(&desc, &options, at(NOW)));
        let busy = build().shuffle_shard("tenant", size);
        (0..100).for_each(|key| drop(busy.get(key, Operation::Read)));
        let tokens: Vec<u32> = busy.instances().flat_map(|one| one.tokens.iter().copied()).collect();
        for turn in 0..30 {
            let near = tokens.get(rng.random_range(0..=tokens.len())).filter(|_| turn % 3 == 0);
            let key = near.map_or(rng.random(), |token| token.wrapping_sub(turn % 2));
            let op = Operation::ALL[rng.random_range(0..Operation::ALL.len())];
            let fresh = build().shuffle_shard("tenant", size);
            let walked = fresh.get_with(key, op, Strategy::Quorum);
            assert_eq!(format!("{:?}", busy.get(key, op)), format!("{walked:?}"), "round {round}, key {key}");
            assert_eq!(busy.owner(key, op).map(|one| &one.id), fresh.owner(key, op).map(|one| &one.id));
        }
    }
}

#[test]
fn an_empty_ring_has_empty_shards() {
    let empty = snapshot(&Desc::default(), true);
    let shard = empty.shuffle_shard("tenant", 3);
    assert!(shard.is_empty() && !shard.contains("n001") && shard.owner(7, Operation::Read).is_none());
    assert_eq!(shard.get(7, Operation::Read).unwrap_err(), crate::ring::RingError::Empty);
}

fn entry(bytes: usize, size: usize) -> Entry {
    let validity = Validity { size, lookback: Duration::ZERO, since: (0, i64::MAX) };
    Entry { validity, bytes, part: Arc::new(ShardMembers::new(None, false)) }
}

#[test]
fn unused_shards_are_evicted_when_topologies_exceed_the_memory_limit() {
    let desc = ring(&mut SmallRng::seed_from_u64(8), 12);
    let options = RingOptions::default();
    let table = InstanceTable::of(&desc, &options, &InstanceTable::default());
    let topology = Topology::build(&table, &options, None);
    let shards = without_resident_shards();
    let shard = |tenant| shards.get(Request { tenant, size: 3, lookback: None }, false, &table, &topology);
    let tokens = shards.topology(shards.members(&shard("a")), &table, &options, &topology).tokens();
    assert_eq!(
        (tokens, shards.topology_bytes.load(Ordering::Relaxed)),
        (96, 96 * BYTES_PER_TOKEN + 12 * BYTES_PER_INSTANCE)
    );
    drop(shard("b"));
    shards.topology_bytes.fetch_add(MAX_TOPOLOGY_BYTES, Ordering::Relaxed);
    for _ in 0..2 {
        shards.evict_if_full();
        drop(shard("b"));
    }
    assert_eq!(shards.topology_bytes.load(Ordering::Relaxed), MAX_TOPOLOGY_BYTES);
    let known = shards.known.lock();
    assert!(known.young.contains_key("b") && !known.young.contains_key("a") && !known.old.contains_key("a"));
}

/// The cache is bounded for any number of tenants and shard sizes.
#[test]
fn shard_cache_is_bounded_and_keeps_entries_in_use() {
    let shards = ShardCache::new(7);
    let mut known = shards.known.lock();
    let request = |tenant, size| Request { tenant, size, lookback: None };
    known.keep("busy", entry(100, 3));
    const SIZE: usize = 10_000;
    for number in 0..MAX_CACHE_BYTES / SIZE * 3 {
        known.keep(&format!("tenant-{number}"), entry(SIZE, 3));
        assert!(known.find(&request("busy", 3)).is_some(), "evicted after {number}");
    }
    assert!(known.find(&request("tenant-0", 3)).is_none());
    assert!(known.young.len() + known.old.len() <= MAX_CACHE_BYTES / SIZE + 2);

    (1..100).for_each(|size| known.keep("busy", entry(100, size)));
    assert_eq!(known.young["busy"].len(), MAX_SHARDS_PER_TENANT);
    assert!(known.find(&request("busy", 99)).is_some() && known.find(&request("busy", 50)).is_none());
}
