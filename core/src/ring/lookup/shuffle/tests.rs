#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;

use rand::rngs::SmallRng;
use rand::{Rng, RngExt, SeedableRng};

use super::*;
use crate::ring::lookup::options::RingOptions;
use crate::ring::{Desc, Instance, InstanceState, LookupStrategy, Operation, Placement, Snapshot};
use crate::test_support::seeds::{repetitions, seeds};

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

fn arranged(desc: &Desc) -> (InstanceTable, Topology) {
    let options = RingOptions::default();
    let table = InstanceTable::of(desc, &options, &InstanceTable::default());
    let topology = Topology::build(&table, &options, None);
    (table, topology)
}

#[test]
fn shards_are_cached_and_the_full_shard_is_shared_across_tenants() {
    let mut desc = ring(&mut SmallRng::seed_from_u64(8), 13);
    desc.instances.get_mut("n004").unwrap().read_only = true;
    let (table, topology) = arranged(&desc);
    let shards = ShardCache::new(1, topology.tokens());
    let get = |tenant, size, lookback| shards.get(Request { tenant, size, lookback }, false, &table, &topology);
    let same = |one: CachedShard, other: CachedShard| {
        std::ptr::eq(shards.members(&one).unwrap(), shards.members(&other).unwrap())
    };
    let hour = |now| Some((at(3600), now - 3600));
    assert!(same(get("a", 3, None), get("a", 3, None)));
    assert!(same(get("a", 3, hour(NOW)), get("a", 3, hour(NOW + 500))));
    assert!(!same(get("a", 3, None), get("b", 3, None)));
    assert!(!same(get("a", 3, None), get("a", 3, hour(NOW))));
    assert!(!same(get("a", 12, None), get("b", 12, None)));
    assert!(same(get("a", 13, None), get("b", 0, None)));
}

#[test]
fn each_tenant_gets_its_own_shard_when_the_cache_is_full() {
    let (table, topology) = arranged(&ring(&mut SmallRng::seed_from_u64(9), 30));
    let ring = RingView { zones: &Zones::of(&table, &topology, false), table: &table, topology: &topology };
    let shards = ShardCache::new(2, topology.tokens());
    // More tenants than slots, with names of every length up to 45 bytes.
    let tenants: Vec<String> = (0..5000).map(|number| format!("{}{number}", "t".repeat(number % 42))).collect();
    for _ in 0..2 {
        let mut resident = 0;
        for (number, tenant) in tenants.iter().enumerate() {
            let size = 2 + number % 3;
            let shard = shards.get(Request::new(tenant, size), false, &table, &topology);
            assert_eq!(shards.members(&shard), ring.select(tenant, size, None).members.as_deref(), "{tenant}");
            resident += usize::from(matches!(shard, CachedShard::Resident(_)));
        }
        assert!((3900..=4096).contains(&resident), "{resident} shards are resident");
    }
}

#[test]
fn a_large_ring_caches_twenty_thousand_shards() {
    let resident = ResidentShards::new(5, 1000 * 128);
    let insert = |number: &u32| resident.insert(&Request::new(&format!("tenant-{number}"), 15), &[0; 15]).is_some();
    let cached = (0..20_000).filter(insert).count();
    assert!(cached > 19_800, "{cached} shards are resident");
}

#[test]
fn expired_lookback_shards_do_not_accumulate() {
    let mut desc = ring(&mut SmallRng::seed_from_u64(11), 30);
    for number in 0..20 {
        desc.instances.get_mut(format!("n{number:03}").as_str()).unwrap().registered_timestamp = NOW + number;
    }
    let (table, topology) = arranged(&desc);
    let ring = RingView { zones: &Zones::of(&table, &topology, false), table: &table, topology: &topology };
    let shards = ShardCache::new(3, topology.tokens());
    let get = |lookback| shards.get(Request { tenant: "a", size: 6, lookback }, false, &table, &topology);
    // The registrations leave a fixed period one by one, while a second period differs in every request.
    for step in 0..=20 {
        for lookback in [3600, 7200 + step] {
            let shard = get(Some((at(lookback), NOW + step)));
            assert_eq!(shards.members(&shard), ring.select("a", 6, Some(NOW + step)).members.as_deref());
        }
    }
    assert!(shards.resident.find(&Request::new("a", 6)).is_none());
    assert!(shards.lookbacks.lock().young["a"].len() <= MAX_SHARDS_PER_TENANT);
    assert!(matches!(get(None), CachedShard::Resident(_)));
    assert!(matches!(get(Some((at(3600), NOW))), CachedShard::Listed(_)));
}

/// Returns a ring with every kind of irregular instance. Tokens may be contested, unsorted, clustered or missing.
fn irregular_ring(rng: &mut SmallRng) -> Desc {
    let instances = [rng.random_range(1..8), rng.random_range(8..50), rng.random_range(8..50), 150];
    let instances = instances[rng.random_range(0..instances.len())];
    let zones = rng.random_range(1..=5);
    let token_mask = [u32::MAX, u32::MAX, 0xFF80_0000, 0x8000_03FF][rng.random_range(0..4)];
    let rarity = [12, 40, 400][rng.random_range(0..3)];
    let leaving_zone = rng.random_range(0..12);
    let all = (0..instances).map(|number| {
        let zone = rng.random_range(0..zones);
        let registered = if rng.random_ratio(1, 8) { NOW - 10 } else { 1000 };
        let mut one = instance(rng, zone, registered);
        one.tokens = (0..rng.random_range(1..16)).map(|_| rng.random::<u32>() & token_mask).collect();
        if zone == leaving_zone && rng.random_ratio(9, 10) {
            one.state = InstanceState::Leaving;
        }
        match rng.random_range(0..rarity) {
            0 => one.state = InstanceState::Joining,
            1 => one.state = InstanceState::Leaving,
            2 => one.state = InstanceState::READONLY,
            3 => one.state = InstanceState::Pending,
            4 => one.timestamp = 5,
            5 => one.read_only = true,
            6 => one.tokens = [0, 7, u32::MAX].into(),
            7 => one.tokens = [].into(),
            8 => one.zone = "".into(),
            _ => {}
        }
        if rng.random_ratio(9, 10) {
            one.normalize();
        }
        (format!("n{number:03}").into(), one)
    });
    Desc { instances: all.collect(), ..Desc::default() }
}

/// The reference is a snapshot of only the members, which sorts their tokens and walks them.
#[test]
fn lookups_in_irregular_shards_agree_with_a_walk_of_their_tokens() {
    for seed in seeds(0..repetitions(300, 20_000)) {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let desc = irregular_ring(rng);
        let options = RingOptions {
            zone_awareness: rng.random_ratio(2, 3),
            replication_factor: rng.random_range(1..=5),
            lookup_strategy: if rng.random_ratio(1, 3) { LookupStrategy::Dskit } else { LookupStrategy::Annulus },
            placement: if rng.random_ratio(1, 3) { Placement::Cortex } else { Placement::Dskit },
            ..RingOptions::default()
        };
        // Start from a part of the ring, so that the instances' numbers are not in id order.
        let mut earlier = desc.clone();
        earlier.instances.retain(|_, one| one.tokens.is_sorted_by(|a, b| a < b) && one.tokens.len() % 2 == 0);
        let ring = Arc::new(Snapshot::build(&earlier, &options, at(NOW)).with_health(&desc, at(NOW)));
        let count = desc.instances.len();
        for size in [0, rng.random_range(1..10), rng.random_range(count / 2..=count)] {
            let lookback = at(if rng.random_ratio(1, 4) { 3600 } else { 0 });
            let shard = ring.shuffle_shard_with_lookback("tenant", size, lookback, at(NOW));
            let members = ids(&shard);
            assert!(desc.instances.keys().all(|id| shard.contains(id) == members.contains(&**id)));
            let mut alone = desc.clone();
            alone.instances.retain(|id, _| members.contains(&**id));
            let alone = Arc::new(Snapshot::build(&alone, &options, at(NOW)));
            let tokens = ring.instances().iter().flat_map(|one| one.tokens.iter().copied());
            let tokens: Vec<u32> = tokens.chain([0, u32::MAX]).collect();
            for turn in 0..30 {
                let near = tokens[rng.random_range(0..tokens.len())].wrapping_sub(turn % 2);
                let key = if turn % 3 == 0 { rng.random() } else { near };
                let op = Operation::ALL[rng.random_range(0..Operation::ALL.len())];
                let found = format!("{:?}", shard.get(key, op));
                assert_eq!(found, format!("{:?}", alone.get(key, op)), "size {size}, key {key}, {op:?}");
                assert_eq!(shard.owner(key, op), alone.owner(key, op), "size {size}, key {key}, {op:?}");
            }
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
    let validity = Validity { size, lookback: at(3600), since: (0, i64::MAX) };
    Entry { validity, bytes, shard: CachedShard::Whole }
}

/// The cache is bounded for any number of tenants and shard sizes.
#[test]
fn lookback_cache_is_bounded_and_keeps_entries_in_use() {
    let shards = ShardCache::new(7, 0);
    let mut known = shards.lookbacks.lock();
    let request = |tenant, size| Request { tenant, size, lookback: Some((at(3600), NOW)) };
    known.keep("busy", entry(100, 3));
    const SIZE: usize = 10_000;
    for number in 0..MAX_LOOKBACK_BYTES / SIZE * 3 {
        known.keep(&format!("tenant-{number}"), entry(SIZE, 3));
        assert!(known.find(&request("busy", 3)).is_some(), "evicted after {number}");
    }
    assert!(known.find(&request("tenant-0", 3)).is_none());
    assert!(known.young.len() + known.old.len() <= MAX_LOOKBACK_BYTES / SIZE + 2);

    (1..100).for_each(|size| known.keep("busy", entry(100, size)));
    assert_eq!(known.young["busy"].len(), MAX_SHARDS_PER_TENANT);
    assert!(known.find(&request("busy", 99)).is_some() && known.find(&request("busy", 50)).is_none());
}
