//! Compares the computed availability with real lookups.

use std::collections::BTreeSet;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::ring::Placement;
use crate::test_support::seeds::{assert_total, seeds};

/// Returns the share of the key space for which lookups fail, by looking up both ends of every range.
fn failing_share(snapshot: &Snapshot, op: Operation) -> f64 {
    let tokens = snapshot.instances().iter().flat_map(|one| one.tokens.iter().map(|token| u64::from(*token)));
    let bounds: Vec<u64> = tokens.chain([0, 1 << 32]).collect::<BTreeSet<_>>().into_iter().collect();
    let fails = |key: u64| snapshot.replicas(key as u32, op).is_err();
    let mut keys = 0;
    for range in bounds.windows(2) {
        assert_eq!(fails(range[0]), fails(range[1] - 1));
        keys += if fails(range[0]) { range[1] - range[0] } else { 0 };
    }
    keys as f64 / 2_f64.powi(32)
}

fn random_ring(rng: &mut SmallRng) -> (Desc, RingOptions) {
    use InstanceState::{Joining, Leaving, Left, Pending, Unknown};
    let zones = rng.random_range(1..=5);
    let dead = rng.random_range(0..3);
    let changing = rng.random_range(0..4);
    let mut desc = Desc::default();
    for index in 0..rng.random_range(0..14) {
        // Some tokens conflict or lie at the ends of the key space, and some instances have none.
        let mut tokens = Vec::new();
        for _ in 0..rng.random_range(0..5) {
            tokens.push(if rng.random_bool(0.2) { [0, 7, u32::MAX][rng.random_range(0..3)] } else { rng.random() });
        }
        let mut one = instance(["a", "b", "c", "", "d"][rng.random_range(0..zones)], &tokens);
        one.read_only = rng.random_bool(0.2);
        if rng.random_range(0..6) < dead {
            one.timestamp = 1;
        }
        if rng.random_range(0..5) < changing {
            one.state =
                [Joining, Leaving, Leaving, Pending, Left, Unknown(9), InstanceState::READONLY][rng.random_range(0..7)];
        }
        one.normalize();
        desc.instances.insert(format!("i{index}").into(), one);
    }
    let options = RingOptions {
        lookup_strategy: [LookupStrategy::Annulus, LookupStrategy::Dskit][rng.random_range(0..2)],
        excluded_zones: if rng.random_bool(0.1) { vec!["b".into()] } else { Vec::new() },
        ..options(rng.random_range(0..6), rng.random())
    };
    (desc, options)
}

/// Spreads the instances over this many addresses.
fn assign_addresses(desc: &mut Desc, addresses: usize) {
    let ids: Vec<_> = desc.instances.iter().map(|(id, _)| id.clone()).collect();
    for (index, id) in ids.iter().enumerate() {
        desc.instances.get_mut(id).unwrap().addr = format!("host-{}:80", index % addresses).into();
    }
}

#[test]
fn shares_equal_those_of_real_lookups_on_random_rings() {
    let mut partial = [0; 3];
    for seed in seeds(0..3000) {
        let (mut desc, options) = random_ring(&mut SmallRng::seed_from_u64(seed));
        assign_addresses(&mut desc, [usize::MAX, usize::MAX, 2, 5][seed as usize % 4]);
        let placement = if seed < 2000 { Placement::Dskit } else { Placement::Cortex };
        let snapshot = Snapshot::build(&desc, &RingOptions { placement, ..options }, at(1000));
        let unwritable = failing_share(&snapshot, Operation::Write);
        let unreadable = failing_share(&snapshot, Operation::Read);
        let mut at_risk = 0.0_f64;
        for one in snapshot.instances() {
            let mut desc = desc.clone();
            for other in snapshot.instances().iter().filter(|other| other.addr == one.addr) {
                desc.instances.get_mut(&other.id).unwrap().timestamp = 1;
            }
            let after = snapshot.with_health(&desc, at(1000));
            at_risk = at_risk.max(failing_share(&after, Operation::Write) - unwritable);
        }
        assert_eq!(snapshot.availability(), Availability { unwritable, unreadable, at_risk }, "seed {seed}");
        for (count, share) in partial.iter_mut().zip([unwritable, unreadable, at_risk]) {
            *count += usize::from(share > 0.0 && share < 1.0);
        }
    }
    assert_total!(partial.iter().all(|count| *count > 200), "too few rings fail in part: {partial:?}");
}

#[test]
fn result_is_kept_until_health_or_topology_changes() {
    let mut desc = ring([("a", instance("", &[10])), ("b", instance("", &[20])), ("c", instance("", &[30]))]);
    assign_addresses(&mut desc, 3);
    let is_cached = |snapshot: &Snapshot| snapshot.health.availability.get().is_some();
    let first = Snapshot::build(&desc, &options(3, false), at(1000));
    assert_eq!(first.availability().at_risk, 0.0);

    change_all(&mut desc, |one| one.timestamp = 1050);
    let after_heartbeats = first.with_health(&desc, at(1050));
    // The first heartbeats would have expired by now, so every instance is evaluated again.
    let evaluated_again = after_heartbeats.with_health(&desc, at(1070));
    assert!(is_cached(&after_heartbeats) && is_cached(&evaluated_again));

    desc.instances.get_mut("c").unwrap().timestamp = 1;
    let one_dead = evaluated_again.with_health(&desc, at(1070));
    assert_eq!(one_dead.availability().at_risk, 1.0);
    assert_eq!(one_dead.with_health(&desc, at(1200)).availability().unwritable, 1.0);
    desc.instances.insert("c".into(), Instance { timestamp: 1070, ..instance("", &[31]) });
    assert_eq!(one_dead.with_health(&desc, at(1070)).availability().at_risk, 0.0);
}
