//! Tests of the planner and of plans, without the protocol.

#![allow(clippy::unwrap_used)]

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::claims::plan::Plan;
use crate::claims::{Load, MAX_BALANCED_SHARDS};
use crate::sharding::Peer;
use crate::test_support::seeds::{repetitions, seeds};

/// Returns a fleet with these weights. An instance with weight 0 is absent.
fn fleet(shards: u32, weights: &[u32]) -> Fleet {
    let instance = |(number, &weight)| Instance { peer: Peer::new(format!("n{number:03}"), ""), weight };
    Fleet::new("rooms", shards, weights.iter().enumerate().map(instance).filter(|one| one.weight > 0).collect())
}

fn zipf(shards: u64) -> Vec<Load> {
    (0..shards).map(|shard| Load::new(1_000_000 / (shard + 5))).collect()
}

fn differences(one: &[usize], other: &[usize]) -> Vec<u32> {
    (0..one.len() as u32).filter(|shard| one[*shard as usize] != other[*shard as usize]).collect()
}

fn assert_capacities(fleet: &Fleet, targets: &[usize]) {
    for (index, instance) in fleet.instances.iter().enumerate() {
        let share = targets.len() as f64 * f64::from(instance.weight) / fleet.total_weight as f64;
        assert!(targets.iter().filter(|target| **target == index).count() as f64 <= (2.0 * share).ceil());
    }
}

/// Plans until nothing has moved for twelve rounds, and checks the limits of each round.
fn settle(fleet: &Fleet, loads: &[Load]) -> Option<Plan> {
    let mut planner = Planner::new(BALANCE_ROUND);
    let mut plan = None;
    let mut moved_in = vec![None; loads.len()];
    for round in 0..500 {
        let now = round * BALANCE_ROUND;
        let before = Plan::targets_under(plan.as_ref(), fleet);
        plan = planner.run_round(now, fleet, plan.as_ref(), loads).or(plan);
        let after = Plan::targets_under(plan.as_ref(), fleet);
        assert_capacities(fleet, &after);

        let moved = differences(&before, &after);
        assert!(moved.len() <= loads.len().div_ceil(50));
        for shard in moved {
            assert!(moved_in[shard as usize].replace(round).is_none_or(|last| round >= last + 10));
            planner.record_move(now, shard);
        }
        if round > moved_in.iter().flatten().max().unwrap_or(&0) + 12 {
            return plan;
        }
    }
    panic!("the shards did not come to rest");
}

/// Returns each instance's load as a multiple of its share.
fn ratios(fleet: &Fleet, plan: Option<&Plan>, loads: &[Load]) -> Vec<f64> {
    let per_weight = loads.iter().map(|load| load.per_minute() as f64).sum::<f64>() / fleet.total_weight as f64;
    let mut ratios = vec![0.0; fleet.instances.len()];
    for (instance, load) in Plan::targets_under(plan, fleet).into_iter().zip(loads) {
        ratios[instance] += load.per_minute() as f64 / per_weight / fleet.weight(instance) as f64;
    }
    ratios
}

#[test]
fn loads_follow_the_weights_even_beside_a_tiny_instance() {
    for weights in [&[1; 10][..], &[1, 2, 4, 1, 8, 2], &[1, 9000, 9000, 9000, 9000, 9000, 9000, 9000]] {
        let fleet = fleet(256, weights);
        let loads = zipf(256);
        assert!(ratios(&fleet, None, &loads).iter().any(|ratio| *ratio > 1.1), "{weights:?}");
        let ratios = ratios(&fleet, settle(&fleet, &loads).as_ref(), &loads);
        assert!(ratios.iter().all(|ratio| *ratio < 1.06), "{weights:?}: {ratios:?}");
    }
}

#[test]
fn the_other_instances_are_balanced_beside_a_giant_shard() {
    let fleet = fleet(256, &[1; 8]);
    let mut loads = zipf(256);
    loads[9] = Load::new(2_000_000);
    let mut ratios = ratios(&fleet, settle(&fleet, &loads).as_ref(), &loads);
    ratios.sort_by(f64::total_cmp);
    assert!(ratios[6] < 1.1 * ratios[..7].iter().sum::<f64>() / 7.0, "{ratios:?}");
}

#[test]
fn a_shard_that_overloads_a_small_instance_moves_to_a_large_one() {
    let fleet = fleet(30, &[1, 1, 4]);
    let mut loads = vec![Load::new(600); 30];
    (0..30).filter(|shard| fleet.homes[*shard] == 0).take(2).for_each(|shard| loads[shard] = Load::new(9000));
    let ratios = ratios(&fleet, settle(&fleet, &loads).as_ref(), &loads);
    assert!(ratios.iter().all(|ratio| *ratio < 1.1), "{ratios:?}");
}

#[test]
fn any_loads_and_weights_come_to_rest_within_the_limits() {
    for seed in seeds(0..repetitions(200, 2000)) {
        let mut rng = StdRng::seed_from_u64(seed);
        let shards = rng.random_range(1..200);
        let most_weight = [1, 5, u32::MAX][seed as usize % 3];
        let most_load = [1000, 8000, u16::MAX][rng.random_range(0..3)];
        let mut weights = || Vec::from_iter((0..12).map(|_| rng.random_range(0..=most_weight)));
        let planned = fleet(shards, &weights());
        let changed = fleet(shards, &weights());
        let loads: Vec<_> = (0..shards).map(|_| Load(rng.random_range(0..=most_load))).collect();
        let Some(plan) = settle(&planned, &loads) else { continue };

        let repaired = Plan::targets_under(Some(&plan), &changed);
        assert_capacities(&changed, &repaired);
        let most_moved = plan.content().exceptions.len() + loads.len().div_ceil(8);
        assert!(differences(&repaired, &changed.homes).len() <= most_moved);
    }
}

#[test]
fn no_plan_overfills_an_instance_or_overflows() {
    let shards = MAX_BALANCED_SHARDS as usize;
    let planned = fleet(MAX_BALANCED_SHARDS, &[1; 5]);
    let plan = Plan::after(None, &planned, &vec![2; shards], &vec![Load(u16::MAX); shards]).unwrap();
    for fleet in [planned, fleet(MAX_BALANCED_SHARDS, &[0, 1, 1]), fleet(9, &[u32::MAX, 1, 1]), fleet(9, &[])] {
        assert_capacities(&fleet, &Plan::targets_under(Some(&plan), &fleet));
    }
}

#[test]
fn a_plan_tells_a_thousand_instances_apart() {
    let fleet = fleet(1000, &[1; 1000]);
    let targets = Vec::from_iter(0..1000);
    let mut plan = None;
    for _ in 0..5 {
        plan = Plan::after(plan.as_ref(), &fleet, &targets, &[]);
        assert_eq!(Plan::targets_under(plan.as_ref(), &fleet), targets);
    }
}

/// Nodes of different releases must agree on these results, so never change them.
#[test]
fn the_hash_and_the_targets_of_a_plan_are_pinned() {
    let targets = Vec::from_iter((0..32).map(|shard| shard / 8));
    let plan = Plan::after(None, &fleet(32, &[1; 4]), &targets, &zipf(32)).unwrap();
    let digits = |weights: &[u32]| -> String {
        Plan::targets_under(Some(&plan), &fleet(32, weights)).iter().map(ToString::to_string).collect()
    };
    let found = [digits(&[1; 4]), digits(&[1, 0, 1, 1]), digits(&[1, 3, 1, 2, 1]), format!("{:x}", plan.hash())];
    assert_eq!(
        found,
        [
            "00000000111111112222222233333333",
            "11000000222220221111111122222222",
            "41331000111111111222222233333333",
            "33e54a768b95e6d7"
        ]
    );
}

#[test]
fn a_window_continues_from_the_previous_run_and_forgets_an_absurd_charge() {
    let mut window = Window::new(Duration::ZERO, BALANCE_ROUND, Some(Load::new(900)));
    window.add(Duration::ZERO, u64::MAX);
    assert_eq!(window.mean(), Some(Load::new(900)));
    (1..=330).for_each(|second| window.add(Duration::from_secs(second), 10));
    assert_eq!(window.mean().map(Load::per_minute), Some(600));
}

#[test]
fn a_window_ignores_a_burst_that_has_ended_but_not_one_that_continues_or_recurs() {
    let mean = |bursts: &[u32]| {
        let mut window = Window::new(Duration::ZERO, BALANCE_ROUND, None);
        for bucket in 1..=10 {
            window.add(BALANCE_ROUND / 2 * bucket, if bursts.contains(&bucket) { 510 } else { 10 });
        }
        window.mean().unwrap().per_minute()
    };
    assert_eq!([mean(&[1]), mean(&[9]), mean(&[4, 5, 6])], [20; 3]);
    assert_eq!([mean(&[9, 10]), mean(&[2, 7])], [220; 2]);
}
