//! Healthy owners keep their shards through partitions, outages of the lease store and blocked message ports.

use super::histories::seed_count;
use super::world::{LEASE, World, ms};
use crate::sharding::rules::Rule;
use crate::sharding::*;
use crate::test_support::seeds::seeds;

fn clear_starts(world: &mut World) {
    world.nodes.iter_mut().for_each(|node| node.starts.clear());
}

fn all_starts_follow_a_release(world: &World) -> bool {
    world.nodes.iter().flat_map(|node| &node.starts).all(|(_, origin)| matches!(origin, Origin::Released(_)))
}

/// Returns the number of shards that the placement gives a node if all nodes accept shards.
fn share_of(world: &World, node: usize) -> usize {
    let instances: Vec<_> = world.nodes.iter().map(|node| (&*node.id, 1)).collect();
    let targets = place(&world.config.name, world.config.shards, &instances);
    targets.into_iter().filter(|target| *target == Some(node)).count()
}

/// Cuts off the first `count` nodes until both sides run all shards, and lets the fleet settle again.
fn split(world: &mut World, count: usize) {
    let duration = ms(20_000) + world.random(20_000);
    let until = world.now + duration;
    world.nodes[..count].iter_mut().for_each(|node| node.isolated_until = until);
    world.advance(duration);
    assert_eq!(world.running(), 2 * world.config.shards as usize);

    clear_starts(world);
    world.advance(ms(20_000));
    world.check_settled().unwrap();
}

fn majority_keeps_its_runs(seed: u64, removed: Option<Rule>) -> bool {
    let nodes = 3 + seed as usize % 4;
    let minority = (nodes - 1) / 2;
    let mut world = World::new(seed, nodes, false);
    world.removed = removed;
    let mut world = world.started();

    split(&mut world, minority);
    let is_kept = (minority..nodes).all(|node| world.status(node).counters.cancelled == 0);
    is_kept && all_starts_follow_a_release(&world)
}

#[test]
fn the_runs_of_the_majority_survive_a_partition() {
    for seed in seeds(0..seed_count(12)) {
        assert!(majority_keeps_its_runs(seed, None), "seed {seed}");
    }
    assert!(!majority_keeps_its_runs(0, Some(Rule::Outbid)));
}

#[test]
fn a_surviving_run_reloads_with_more_moves() {
    let mut world = World::new(0, 3, false);
    world.config.shards = 32;
    let mut world = world.started();
    let held = world.history.held_by(1);

    split(&mut world, 1);
    for shard in held {
        assert!(world.nodes[1].starts.iter().any(|(started, _)| *started == shard), "shard {shard}");
        assert!(world.status(1).shards[shard as usize].moves >= 2);
    }
}

#[test]
fn the_later_run_survives_an_even_split() {
    let mut world = World::settled(0, 2, false);
    let held = [0, 1].map(|node| world.history.held_by(node).len() as u64);
    split(&mut world, 1);
    assert_eq!([0, 1].map(|node| world.status(node).counters.cancelled), held);
}

#[test]
fn exactly_one_run_yields_after_a_split() {
    let mut world = World::settled(0, 3, false);
    split(&mut world, 1);
    let cancelled: u64 = (0..3).map(|node| world.status(node).counters.cancelled).sum();
    assert_eq!(cancelled, u64::from(world.config.shards));
}

#[test]
fn shards_resume_in_order_after_a_store_outage_of_any_length() {
    for seed in seeds(0..seed_count(20)) {
        let mut world = World::settled(seed, 3, true);
        let delay = world.random(2000);
        world.advance(delay);
        clear_starts(&mut world);

        let outage = world.random(12_000);
        let until = world.now + outage;
        world.nodes.iter_mut().for_each(|node| node.store_cut_until = until);
        world.advance(outage + LEASE * 2);
        world.check_settled().unwrap();
        world.history.check(world.now).unwrap();
        assert!(all_starts_follow_a_release(&world), "seed {seed}");
    }
}

#[test]
fn the_lease_table_reveals_a_run_that_gossip_never_showed() {
    for removed in [None, Some(Rule::ProveResumption)] {
        let mut world = World::new(0, 2, true);
        world.removed = removed;
        let mut world = world.started();

        world.nodes[0].isolated_until = world.now + ms(20_000);
        world.nodes[0].store_cut_until = world.now + ms(20_000);
        world.advance(ms(15_000));
        world.kill(1);
        world.advance(ms(20_000));
        world.check_settled().unwrap();
        assert_eq!(world.stale_resumptions.is_empty(), removed.is_none());
    }
}

#[test]
fn a_node_that_is_blocked_in_either_direction_gets_no_shards() {
    for seed in seeds(0..seed_count(24)) {
        let newcomer = 1 + seed as usize / 6 % 4;
        let mut world = World::new(seed, newcomer + 1, seed % 2 == 1);
        world.config.message_port = Some(7);
        world.config.shards = 32;
        (0..newcomer).for_each(|node| world.start(node));
        world.advance(ms(6000));

        world.start(newcomer);
        let until = world.now + ms(45_000);
        if seed % 3 != 0 {
            world.nodes[newcomer].inbound_blocked_until = until;
        }
        if seed % 3 != 1 {
            world.nodes[newcomer].outbound_blocked_until = until;
        }
        world.advance(ms(45_000));
        assert_eq!(world.nodes[newcomer].starts, [], "seed {seed}");
        let mut problems = (0..=newcomer).filter_map(|node| world.summary(node).problem);
        assert!(problems.any(|text| text.contains("message port 7")), "seed {seed}");
        world.check_settled().unwrap();

        world.advance(ms(15_000));
        assert_eq!(world.history.held_by(newcomer).len(), share_of(&world, newcomer), "seed {seed}");
        assert!((0..=newcomer).all(|node| world.summary(node).problem.is_none()), "seed {seed}");
        world.history.check(world.now).unwrap();
    }
}
