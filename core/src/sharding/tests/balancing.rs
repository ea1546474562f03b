//! Placement by load in fleets of shard machines, with short rounds.

use std::time::Duration;

use rand::RngExt as _;

use super::histories::{Faults, NODES, finish, inject};
use super::transfers::Transfers;
use super::world::{World, ms};
use crate::sharding::rules::Rule;
use crate::sharding::{Input, LoadShares, place};
use crate::test_support::seeds::{assert_total, repetitions, seeds};

const ROUND: Duration = ms(1000);

/// Returns a running fleet without load.
pub(super) fn idle(seed: u64, nodes: usize, adjust: impl FnOnce(&mut World)) -> World {
    let mut world = World::new(seed, nodes, false);
    world.config.shards = 40;
    world.config.balance_round = Some(ROUND);
    adjust(&mut world);
    world.started()
}

/// Makes the shards that a node runs now five times as costly as the others.
pub(super) fn heat(world: &mut World, node: usize) {
    let hot = world.history.held_by(node);
    world.costs = (0..world.config.shards).map(|shard| if hot.contains(&shard) { 500 } else { 100 }).collect();
}

fn balanced(nodes: usize) -> World {
    let mut world = idle(0, nodes, |_| {});
    heat(&mut world, 1);
    world.advance(60 * ROUND);
    assert!(is_placed_by_load(&world, 0));
    world
}

fn owners(world: &World) -> Vec<String> {
    world.check_settled().unwrap();
    world.status(0).shards.into_iter().map(|shard| shard.owner.unwrap()).collect()
}

fn is_placed_by_load(world: &World, observer: usize) -> bool {
    world.status(observer).shards.iter().any(|shard| shard.moved_for_load)
}

pub(super) fn set_paused(world: &mut World, node: usize, paused: bool) -> Result<(), String> {
    let now = world.now;
    world.machine(node).set_balancing_paused(now, paused)
}

fn blocker(world: &World) -> String {
    world.status(0).balancing.unwrap().blocked_by.unwrap()
}

#[test]
fn the_planner_logs_each_move_with_its_reason() {
    let world = balanced(3);
    let moves: u64 = world.status(0).shards.iter().map(|shard| shard.moves).sum();
    let log = &world.nodes[0].log;
    assert_eq!(log.len() as u64, moves);
    assert!(log.iter().all(|reason| reason.contains("times its share of the load")), "{log:?}");
}

#[test]
fn one_participant_without_balancing_restores_the_placement_by_count() {
    let mut world = balanced(3);
    world.nodes[2].places_by_count = true;
    world.restart(2);
    world.advance(30 * ROUND);
    let by_count = place(&world.config.name, 40, &[("n0", 1), ("n1", 1), ("n2", 1)]);
    assert_eq!(owners(&world), Vec::from_iter(by_count.iter().map(|node| format!("n{}", node.unwrap()))));
    assert!(blocker(&world).contains("instance n2 does not have"));
    assert!(set_paused(&mut world, 2, true).is_err());
}

#[test]
fn the_plan_and_a_pause_outlast_all_carriers_and_then_all_other_nodes() {
    let mut world = balanced(6);
    set_paused(&mut world, 4, true).unwrap();
    assert_eq!(world.machine(4).agreed_pause(), None);
    world.advance(5 * ROUND);
    assert_eq!(world.machine(4).agreed_pause(), Some(true));
    let before = owners(&world);

    heat(&mut world, 2);
    for nodes in [0..3, 3..6] {
        nodes.for_each(|node| world.restart(node));
        world.advance(30 * ROUND);
        assert_eq!(owners(&world), before);
    }

    set_paused(&mut world, 1, false).unwrap();
    world.advance(60 * ROUND);
    assert_ne!(owners(&world), before);
    world.history.check(world.now).unwrap();
}

#[test]
fn a_quick_rolling_restart_keeps_a_paused_placement() {
    for seed in seeds(0..repetitions(6, 400)) {
        let mut world = idle(seed, 4, |_| {});
        heat(&mut world, 1);
        world.advance(20 * ROUND);
        set_paused(&mut world, 0, true).unwrap();
        world.advance(5 * ROUND);
        assert!(is_placed_by_load(&world, 0), "seed {seed}");
        let before = owners(&world);

        for node in 0..4 {
            world.input(node, Input::Leave);
            while world.nodes[node].machine.is_some() {
                world.advance(ms(10));
            }
            world.start(node);
            let pause = world.random(4000);
            world.advance(pause);
        }
        world.advance(20 * ROUND);
        assert_eq!(owners(&world), before, "seed {seed}");
    }
}

#[test]
fn the_latest_pause_wins_after_a_partition_and_a_slow_clock_can_end_it() {
    let mut world = balanced(3);
    world.nodes[0].isolated_until = world.now + 10 * ROUND;
    set_paused(&mut world, 0, true).unwrap();
    set_paused(&mut world, 0, false).unwrap();
    world.advance(ROUND);
    set_paused(&mut world, 1, true).unwrap();
    world.advance(30 * ROUND);
    assert_eq!(world.machine(0).agreed_pause(), Some(true));

    world.machine(2).set_balancing_paused(Duration::ZERO, false).unwrap();
    world.advance(5 * ROUND);
    assert_eq!(world.machine(0).agreed_pause(), Some(false));
}

#[test]
fn a_shard_is_oversized_only_if_it_overloads_an_instance() {
    let mut world = idle(0, 3, |world| world.config.shards = 3);
    for (cost, oversized) in [(1050, 0), (1500, 1)] {
        world.costs = vec![cost, 1000, 1000];
        world.advance(30 * ROUND);
        assert_eq!(LoadShares::of(&world.status(0)).unwrap().oversized().len(), oversized);
    }
}

#[test]
fn the_load_of_a_peer_is_unknown_until_it_has_measured_its_new_shards() {
    let mut world = World::settled(0, 3, false);
    let load_of_peer = |world: &World| world.status(0).instances[1].load;
    assert_eq!(load_of_peer(&world), None);
    world.advance(ms(20_000));
    assert_eq!(load_of_peer(&world), Some(0));

    world.input(2, Input::Drain(true));
    world.advance(ms(5000));
    assert_eq!(load_of_peer(&world), None);
    world.advance(ms(20_000));
    assert_eq!(load_of_peer(&world), Some(0));
}

#[test]
fn a_drained_node_gets_no_shard_and_the_others_stay_balanced() {
    let mut world = balanced(4);
    set_paused(&mut world, 0, true).unwrap();
    world.input(2, Input::Drain(true));
    world.advance(20 * ROUND);
    assert!(!owners(&world).contains(&"n2".to_owned()));
    assert!(LoadShares::of(&world.status(0)).unwrap().imbalance() < 1.15);
}

#[test]
fn no_shard_moves_for_a_small_load_or_beside_a_blocked_port() {
    let mut world = idle(0, 3, |world| world.config.message_port = Some(1));
    let before = owners(&world);
    heat(&mut world, 1);
    world.costs.iter_mut().for_each(|cost| *cost /= 500);
    world.advance(30 * ROUND);
    assert!(blocker(&world).contains("below 600"));

    world.nodes[1].outbound_blocked_until = Duration::MAX;
    world.advance(30 * ROUND);
    heat(&mut world, 1);
    world.advance(30 * ROUND);
    assert!(blocker(&world).contains("message port"));
    assert_eq!(owners(&world), before);
}

#[test]
fn a_move_for_load_takes_no_shard_from_a_silent_owner() {
    let history = |removed| {
        let mut world = idle(0, 3, |world| world.removed = removed);
        world.death_timeout = ms(120_000);
        set_paused(&mut world, 0, true).unwrap();
        heat(&mut world, 1);
        world.advance(10 * ROUND);
        world.nodes[1].isolated_until = world.now + ms(50_000);
        set_paused(&mut world, 0, false).unwrap();
        world.advance(ms(120_000));
        world.check_settled().unwrap();
        world.history.check(world.now)
    };
    history(None).unwrap();
    assert!(history(Some(Rule::NoTakeoverForLoad)).unwrap_err().starts_with("overlap"));
}

/// Returns the running node with the smallest id.
fn planner(world: &World) -> Option<usize> {
    (0..world.nodes.len()).filter(|node| world.nodes[*node].machine.is_some()).min_by_key(|node| &world.nodes[*node].id)
}

/// Advances until just after the planner has a new plan. Returns that node, or `None` after eight rounds.
pub(super) fn await_plan(world: &mut World) -> Option<usize> {
    let node = planner(world)?;
    let generation = |world: &World| world.nodes[node].machine.as_ref()?.plan_generation();
    let before = generation(world);
    (0..80).find_map(|_| {
        world.advance(ROUND / 10);
        (generation(world) > before).then_some(node)
    })
}

/// Gives the shards of one node a backlog or a long handler.
pub(super) fn occupy_a_node(world: &mut World) {
    let until = world.now + world.random(15_000);
    let node = &mut world.nodes[world.rng.random_range(0..NODES)];
    match world.rng.random() {
        true => node.backlog_until = until,
        false => node.busy_until = until,
    }
}

/// Runs a history in which faults follow new plans. Returns the number of those plans.
fn run(seed: u64, leases: bool, faults: Faults) -> Result<usize, String> {
    let mut world = World::new(seed, NODES, leases);
    world.config.shards = 12;
    world.config.balance_round = Some(ROUND);
    world.config.message_port = (seed % 3 == 1).then_some(1);
    world.transfers = world.config.message_port.map(|_| Transfers::with_cuts(0.2));
    let mut world = world.started();
    world.unreliable = faults == Faults::All;

    let mut plans = 0;
    while world.now < ms(70_000) {
        let most = [1000, 1000, u64::MAX][world.rng.random_range(0..3)];
        world.costs = (0..12).map(|_| most >> world.rng.random_range(0..most.ilog2())).collect();
        occupy_a_node(&mut world);
        let planner = await_plan(&mut world);
        plans += usize::from(planner.is_some());
        let delay = world.random(400);
        world.advance(delay);

        let other = world.rng.random_range(0..NODES);
        match (planner, world.rng.random_range(0..8)) {
            (Some(planner), 0) => world.kill(planner),
            (Some(planner), 1) if faults == Faults::All => {
                world.nodes[planner].isolated_until = world.now + world.random(20_000);
            }
            (_, draw) if draw == 2 || world.nodes[other].places_by_count => {
                world.nodes[other].places_by_count ^= true;
                world.restart(other);
            }
            _ => inject(&mut world, faults),
        }
    }
    world.costs.fill(0);
    // A state that is lent again and again would keep its shard from serving.
    world.transfers.iter_mut().for_each(Transfers::cut_for_good);
    finish(&mut world, faults)?;
    match world.transfers.map_or(0, |transfers| transfers.used_twice) {
        0 => Ok(plans),
        count => Err(format!("{count} states were in two runs")),
    }
}

fn holds(leases: bool, faults: Faults) {
    let count = repetitions(20, 2000);
    let checked = |seed| run(seed, leases, faults).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    let plans: usize = seeds(0..count).map(checked).sum();
    println!("SOAK shards: {count} balanced histories, leases: {leases}, faults: {faults:?}, {plans} disturbed plans");
    assert_total!(plans as u64 > 2 * count, "only {plans} plans");
}

#[test]
fn leases_prevent_overlaps_and_lost_writes_under_all_faults() {
    holds(true, Faults::All);
}

#[test]
fn planned_moves_and_crashes_cause_no_overlap_without_leases() {
    holds(false, Faults::Planned);
}

/// The old owner has twice its share, so it cannot take back a shard whose state is returned.
#[test]
fn a_move_that_cannot_be_called_off_ends_despite_a_cut_link() {
    run(19, false, Faults::Planned).unwrap();
}

/// Three states are returned at once, and the old owner has room for only one.
#[test]
fn a_returned_state_is_not_lent_again_if_its_shard_cannot_stay() {
    run(1612, false, Faults::Planned).unwrap();
}

/// Two joins follow each other, and the old owner can call off only some of the first one's moves.
#[test]
fn moves_of_a_join_that_cannot_be_called_off_continue_at_once() {
    run(128, false, Faults::Planned).unwrap();
}

#[test]
fn a_fleet_without_leases_settles_after_all_faults() {
    holds(false, Faults::All);
}
