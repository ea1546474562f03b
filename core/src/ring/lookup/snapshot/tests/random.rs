//! Checks lookups on random rings against a reference implementation and against rings built from scratch.

use crate::test_support::seeds::seeds;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::*;

/// A literal implementation of dskit's replica selection, apart from Annulus's one deviation. It walks all tokens on
/// every call and counts by zone name.
fn reference(desc: &Desc, options: &RingOptions, key: u32, op: Operation) -> Vec<String> {
    let mut tokens: Vec<(u32, bool, &str)> = Vec::new();
    for (id, one) in desc.live() {
        tokens.extend(one.tokens.iter().map(|token| (*token, one.state == InstanceState::Leaving, &**id)));
    }
    tokens.sort_unstable();
    tokens.dedup_by_key(|claim| claim.0);
    let start = tokens.iter().position(|(token, _, _)| *token > key).unwrap_or(0);
    tokens.rotate_left(start);
    let moves_as_a_whole = |zone: &str| {
        let mut owners = tokens.iter().map(|(_, _, id)| &desc.instances[*id]).filter(|one| *one.zone == *zone);
        options.lookup_strategy == LookupStrategy::Annulus && owners.all(|one| op.extends(one.state))
    };
    let mut limit = options.replication_factor;
    let mut found = std::collections::BTreeMap::<&str, usize>::new();
    let mut selected: Vec<&str> = Vec::new();
    for (_, _, id) in &tokens {
        let one = &desc.instances[*id];
        if selected.len() >= limit {
            break;
        }
        let zoned = options.zone_awareness && !one.zone.is_empty();
        if selected.contains(id) || (zoned && found.get(&*one.zone).is_some_and(|count| *count >= 1)) {
            continue;
        }
        selected.push(id);
        if op.extends(one.state) && !(zoned && moves_as_a_whole(&one.zone)) {
            limit += 1;
        } else if zoned {
            *found.entry(&one.zone).or_default() += 1;
        }
    }
    selected.into_iter().map(ToOwned::to_owned).collect()
}

#[test]
fn batch_lookup_matches_single_lookups() {
    let mut rng = SmallRng::seed_from_u64(2);
    for (count, factor) in [(0, 3), (2, 1), (40, 3), (40, 5), (40, 20)] {
        let mut desc = Desc::default();
        for index in 0..count {
            let mut one = instance("", &(0..16).map(|_| rng.random()).collect::<Vec<u32>>());
            // Some are dead, so that some keys have no quorum.
            one.timestamp -= if index % 3 == 0 { 500 } else { 0 };
            one.normalize();
            desc.instances.insert(format!("i{index}").into(), one);
        }
        let snapshot = Snapshot::build(&desc, &options(factor, false), at(1000));
        let ids = |answer: Result<Replicas<'_>, RingError>| answer.map(|set| format!("{set:?}"));
        for len in [0, 1, PREFETCH_BATCH, 3 * PREFETCH_BATCH + 1] {
            let keys: Vec<u32> = (0..len).map(|_| rng.random()).collect();
            let each: Vec<_> = keys.iter().map(|key| ids(snapshot.replicas(*key, Operation::Write))).collect();
            assert_eq!(snapshot.replicas_of_each(&keys, Operation::Write).map(ids).collect::<Vec<_>>(), each);
        }
    }
}

#[test]
fn a_zone_of_many_leaving_instances_is_walked_with_the_same_result() {
    let mut rng = SmallRng::seed_from_u64(1);
    let mut desc = Desc::default();
    for index in 0..900_u32 {
        let tokens: Vec<u32> = (0..16).map(|_| rng.random()).collect();
        let mut one = instance(["a", "b", "c"][index as usize % 3], &tokens);
        if index % 3 == 0 {
            one.state = InstanceState::Leaving;
        }
        one.normalize();
        desc.instances.insert(format!("i{index}").into(), one);
    }
    let options = RingOptions { lookup_strategy: LookupStrategy::Dskit, ..options(3, true) };
    let snapshot = Arc::new(Snapshot::build(&desc, &options, at(1000)));
    for _ in 0..5 {
        let key = rng.random();
        let selected = snapshot.layout.topology.replicas(key, Operation::Write);
        assert_eq!(selected.len(), 302);
        let names: Vec<&str> = selected.iter().map(|number| &*snapshot.at(*number).id).collect();
        assert_eq!(names, reference(&desc, &options, key, Operation::Write));
        // A LEAVING instance does not extend the replica set for reads, so this lookup uses the index.
        assert_eq!(snapshot.get(key, Operation::Read).unwrap().len(), 3);
    }
}

/// After heartbeats, joins, leaves, clock changes and elapsed time, an incrementally updated snapshot equals one built
/// from scratch.
#[test]
fn incremental_snapshot_matches_a_full_rebuild() {
    for seed in seeds(0..300) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let options = RingOptions { excluded_zones: vec!["out".into()], ..options(2, false) };
        let mut desc = Desc::default();
        let mut now = 10_000_u64;
        let mut snapshot = Snapshot::build(&desc, &options, at(now));
        for _ in 0..60 {
            for _ in 0..rng.random_range(0..4) {
                let id = format!("i{}", rng.random_range(0..8));
                let timestamp = now as i64 + [0, 0, 0, -61, 3, 2000, -20_000][rng.random_range(0..7)];
                let known = desc.instances.get(&*id).cloned();
                // Use few distinct tokens so that some conflict.
                let tokens = [(); 3].map(|()| rng.random_range(0..30));
                let mut new = instance(["", "out", "a", "b"][rng.random_range(0..4)], &tokens);
                new.state = [InstanceState::Active, InstanceState::Leaving][usize::from(rng.random_bool(0.2))];
                new.normalize();
                let entry = known.filter(|_| rng.random_bool(0.8)).unwrap_or(new);
                match rng.random_range(0..20) {
                    0 => drop(desc.instances.remove(&id)),
                    1 => drop(desc.instances.insert(id.as_str().into(), entry.tombstone(timestamp))),
                    _ => drop(desc.instances.insert(id.as_str().into(), Instance { timestamp, ..entry })),
                }
            }
            now = if rng.random_bool(0.05) { now - 100 } else { now + rng.random_range(0..30) };
            snapshot = snapshot.with_health(&desc, at(now));
            let anew = Snapshot::build(&desc, &options, at(now));
            assert!(snapshot.heartbeats().eq(anew.heartbeats()), "seed {seed}");
            assert_eq!(snapshot.digest(), anew.digest(), "seed {seed}");
            assert!(snapshot.dated_ahead().eq(anew.dated_ahead()), "seed {seed}");
            let owners = |ring: &Snapshot| -> Vec<(u32, Arc<str>)> {
                ring.topology().tokens_from(0).map(|(token, owner)| (*token, ring.at(*owner).id.clone())).collect()
            };
            assert_eq!(owners(&snapshot), owners(&anew), "seed {seed}");
            assert_eq!(snapshot.own_clock_behind(), anew.own_clock_behind(), "seed {seed}");
            for op in Operation::ALL {
                assert_eq!(snapshot.healthy_count(op), anew.healthy_count(op), "seed {seed}");
                let answer = |ring: &Snapshot, key| {
                    ring.replicas(key, op).map(|set| set.ids().map(str::to_owned).collect::<Vec<_>>())
                };
                let key = rng.random_range(0..31);
                assert_eq!(answer(&snapshot, key), answer(&anew, key), "seed {seed}");
            }
            // The incremental snapshot may predict the next health change too early, but never too late.
            assert!(anew.next_health_change().is_none_or(|change| snapshot.next_health_change().unwrap() <= change));
        }
    }
}

#[test]
fn owners_changed_matches_a_brute_force_count() {
    let mut rng = SmallRng::seed_from_u64(3);
    let mut random = || {
        let mut desc = Desc::default();
        for index in 0..6 {
            // All tokens are small, so keys above the largest behave alike and the rest can be checked exhaustively.
            let mut one = instance(["a", "b", "c"][index % 3], &[(); 3].map(|()| rng.random_range(0..300)));
            one.normalize();
            desc.instances.insert(format!("i{}", index + rng.random_range(0..2)).into(), one);
        }
        Snapshot::build(&desc, &options(2, true), at(0))
    };
    for _ in 0..50 {
        let one = random();
        let other = random();
        let names = |snapshot: &Snapshot, key: u32| {
            let replicas = snapshot.layout.topology.replicas(key, Operation::Write);
            replicas.into_iter().map(|number| snapshot.at(number).id.clone()).collect::<Vec<_>>()
        };
        let differs = |key: u32| u64::from(names(&one, key) != names(&other, key));
        let expected = (0..300).map(differs).sum::<u64>() + differs(300) * ((1 << 32) - 300);
        assert_eq!(one.owners_changed(&other), expected);
    }
}

mod slow {
    use super::*;

    #[test]
    fn lookups_match_the_reference_implementation_on_random_rings() {
        let mut rng = SmallRng::seed_from_u64(7);
        let states = [
            InstanceState::Active,
            InstanceState::Leaving,
            InstanceState::Pending,
            InstanceState::Joining,
            InstanceState::Left,
        ];
        let mut longest = 0;
        for round in 0..300 {
            let mut desc = Desc::default();
            let busy = rng.random_range(0..3);
            for index in 0..rng.random_range(1..20) {
                let zone = ["a", "b", "c", "d", ""][rng.random_range(0..if round % 5 == 0 { 5 } else { 4 })];
                // Use few distinct tokens so that some conflict. Some instances have none.
                let tokens: Vec<u32> = (0..rng.random_range(0..5)).map(|_| rng.random_range(0..200)).collect();
                let mut one = instance(zone, &tokens);
                if rng.random_range(0..4) < busy {
                    one.state = states[rng.random_range(0..5)];
                }
                one.normalize();
                desc.instances.insert(format!("i{index}").into(), one);
            }
            let lookup_strategy = [LookupStrategy::Annulus, LookupStrategy::Dskit][round % 2];
            let options = RingOptions { lookup_strategy, ..options(rng.random_range(1..6), rng.random()) };
            let snapshot = Snapshot::build(&desc, &options, at(1000));
            for key in (0..210).chain([u32::MAX]) {
                for op in Operation::ALL {
                    let selected = snapshot.layout.topology.replicas(key, op);
                    let names: Vec<&str> = selected.iter().map(|number| &*snapshot.at(*number).id).collect();
                    assert_eq!(names, reference(&desc, &options, key, op), "{options:?} {op:?} {key} {desc:?}");
                    longest = longest.max(names.len());
                }
            }
        }
        assert!(longest > 6, "no replica set was extended far: {longest}");
    }

    /// Covers more replicas than fit in an index line, more instances than a line can address, and dense regions of the
    /// token space.
    #[test]
    fn large_ring_lookups_match_a_token_walk() {
        let mut rng = SmallRng::seed_from_u64(5);
        for (count, tokens, factor, within) in [
            (300, 8, 3, u32::MAX),
            (60, 64, 5, u32::MAX),
            (70_000, 1, 3, u32::MAX),
            (40, 512, 3, 1 << 16),
            (40, 8, 20, 1 << 20),
        ] {
            let mut desc = Desc::default();
            for index in 0..count {
                let tokens: Vec<u32> = (0..tokens).map(|_| rng.random_range(0..within)).chain([u32::MAX]).collect();
                let mut one = instance(["a", "b", "c"][index % 3], &tokens);
                one.normalize();
                desc.instances.insert(format!("i{index}").into(), one);
            }
            let options = options(factor, false);
            let snapshot = Snapshot::build(&desc, &options, at(1000));
            let topology = &snapshot.layout.topology;
            let layout: Vec<(u32, u32)> = topology.tokens_from(0).map(|(token, owner)| (*token, *owner)).collect();
            assert!(layout.len() > count * 9 / 10 && layout[layout.len() - 1].0 == u32::MAX);
            assert_eq!(topology.tokens(), layout.len());
            let keys = (0..2000).map(|_| rng.random_range(0..within)).chain([0, within - 1, u32::MAX - 1, u32::MAX]);
            for key in keys.chain(layout.iter().step_by(layout.len() / 500 + 1).map(|(token, _)| *token)) {
                let mut selected = topology.owners_after(key).collect::<Vec<_>>();
                let mut seen = std::collections::BTreeSet::new();
                selected.retain(|index| seen.len() < factor && seen.insert(*index));
                assert_eq!(
                    topology.replicas(key, Operation::Write).to_vec(),
                    selected,
                    "{count} {tokens} {factor} {key}"
                );
            }
            for at in [0, 1, layout.len() / 2, layout.len() - 1] {
                let (key, owner) = layout[at];
                assert_eq!(topology.replicas(key.wrapping_sub(1), Operation::Write)[0], owner, "just before a token");
            }
        }
    }

    /// The ring is large enough for its index to have many chunks, which are rebuilt individually.
    #[test]
    fn incremental_update_of_a_large_ring_matches_a_full_rebuild() {
        for (seed, factor, aware) in [(1, 3, false), (2, 3, true), (3, 3, true), (4, 5, false)] {
            let mut rng = SmallRng::seed_from_u64(seed);
            let random = |rng: &mut SmallRng, zone: usize| {
                let tokens: Vec<u32> = (0..16).map(|_| rng.random()).collect();
                let mut one = instance(["a", "b", "c", ""][zone], &tokens);
                one.normalize();
                one
            };
            let mut desc = Desc::default();
            for index in 0..300 {
                let one = random(&mut rng, index % 3);
                desc.instances.insert(format!("i{index}").into(), one);
            }
            let options = options(factor, aware);
            let mut snapshot = Snapshot::build(&desc, &options, at(1000));
            for step in 0..25 {
                let before = snapshot.with_health(&desc, at(1000));
                let id = format!("i{}", rng.random_range(0..320));
                let known = desc.instances.get(&*id).cloned();
                match (rng.random_range(0..8), known) {
                    (0..3, Some(_)) => drop(desc.instances.remove(&id)),
                    (3, Some(one)) => {
                        drop(desc.instances.insert(id.into(), Instance { state: InstanceState::Leaving, ..one }));
                    }
                    (4, Some(one)) => drop(desc.instances.insert(id.into(), Instance { zone: "a".into(), ..one })),
                    (5, Some(one)) => {
                        // A new instance with the same tokens, and another that claims some of them.
                        desc.instances.remove(&id);
                        desc.instances.insert(format!("j{step}").into(), one.clone());
                        let tokens = one.tokens[..8].into();
                        desc.instances.insert(format!("h{step}").into(), Instance { tokens, ..one });
                    }
                    _ => drop(desc.instances.insert(id.into(), random(&mut rng, step % 4))),
                }
                snapshot = snapshot.with_health(&desc, at(1000));
                let anew = Snapshot::build(&desc, &options, at(1000));
                let ids = |ring: &Snapshot, key| -> Vec<Arc<str>> {
                    ring.topology()
                        .replicas(key, Operation::WriteNoExtend)
                        .iter()
                        .map(|one| ring.at(*one).id.clone())
                        .collect()
                };
                let tokens = anew.topology().tokens_from(0).map(|(token, _)| *token);
                // A key right next to a token falls back to a walk. The index resolves keys slightly before the token.
                for key in tokens.flat_map(|token| [token.wrapping_sub(1 << 12), token]) {
                    assert_eq!(ids(&snapshot, key), ids(&anew, key), "seed {seed}, step {step}, key {key}");
                }
                for op in [Operation::WriteNoExtend, Operation::Write] {
                    let moved = snapshot.moved_since(&before, op);
                    assert_eq!(moved, anew.moved_since(&Snapshot::build(before.desc(), &options, at(1000)), op));
                }
            }
        }
    }
}
