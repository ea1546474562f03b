//! Moves for load that wait or are called off.

use std::time::Duration;

use rand::RngExt as _;

use super::balancing::{await_plan, heat, idle, occupy_a_node, set_paused};
use super::histories::{Faults, NODES, finish};
use super::transfers::Transfers;
use super::world::{LEASE, World, ms};
use crate::sharding::Input;
use crate::sharding::rules::Rule;
use crate::test_support::seeds::{assert_total, repetitions, seeds};

const OWNER: usize = 1;

/// Overloads the owner until one plan has been made.
fn plan_one_move(world: &mut World) {
    // The planner learns its own loads first.
    set_paused(world, 0, true).unwrap();
    heat(world, OWNER);
    world.advance(ms(10_000));
    set_paused(world, 0, false).unwrap();
    (0..5).find_map(|_| await_plan(world)).unwrap();
    set_paused(world, 0, true).unwrap();
}

#[test]
fn a_busy_shard_opens_again_before_calls_expire() {
    let mut world = idle(0, 3, |_| {});
    world.nodes[OWNER].busy_until = Duration::MAX;
    plan_one_move(&mut world);
    world.advance(ms(3000));
    assert_eq!(world.nodes[OWNER].closed.len(), 1);
    world.advance(ms(5000));
    assert_eq!(world.nodes[OWNER].closed.len(), 0);
    assert_eq!(world.status(OWNER).counters.stopped, 0);
    world.check_settled().unwrap();
}

/// Without `NoTakeoverForLoad`, a target behaves like one that does not know that a move is for load.
#[test]
fn an_uninformed_target_waits_for_a_backlog_that_outlasts_the_handoff_timeout() {
    let history = |removed| {
        let mut world = idle(0, 3, |world| world.removed = Some(Rule::NoTakeoverForLoad));
        let owner = &mut world.nodes[OWNER];
        owner.machine = owner.machine.take().map(|machine| machine.without(removed));
        owner.backlog_until = ms(90_000);
        plan_one_move(&mut world);
        world.advance(ms(100_000));
        assert_eq!(world.status(OWNER).counters.stopped, 1);
        world.check_settled().unwrap();
        world.history.check(world.now)
    };
    history(None).unwrap();
    assert!(history(Some(Rule::PinSlowMoves)).unwrap_err().starts_with("overlap"));
}

#[test]
fn a_change_of_members_during_a_waiting_move_waits_only_for_the_backlog_and_causes_no_takeover() {
    for seed in seeds(0..repetitions(8, 400)) {
        let mut world = idle(seed, NODES, |world| world.removed = Some(Rule::NoTakeoverForLoad));
        world.nodes[OWNER].backlog_until = ms(200_000);
        plan_one_move(&mut world);
        let delay = world.random([300, 40_000][seed as usize / NODES % 2]);
        world.advance(delay);

        let node = seed as usize % NODES;
        world.input(node, Input::Leave);
        world.advance(ms(5000));
        assert!(world.nodes[node].machine.is_none(), "seed {seed}");
        world.start(node);
        world.advance(ms(8000));
        let shards = world.status(node).shards;
        assert!(shards.iter().all(|shard| shard.owner.is_some() && shard.owner == shard.target), "seed {seed}");
        assert!(!world.history.held_by(node).is_empty(), "seed {seed}");

        // The owner keeps the shards whose tells it has delayed, for longer than the handoff timeout.
        world.advance(ms(40_000));
        world.nodes[OWNER].backlog_until = Duration::ZERO;
        world.advance(ms(8000));
        world.check_settled().unwrap();
        world.history.check(world.now).unwrap();
    }
}

/// Moves shards for load while transfers are cut, and checks their states. Returns the number of returned states.
fn move_with_cuts(seed: u64) -> usize {
    let mut world = idle(seed, NODES, |world| {
        world.config.shards = [12, 12, 60][seed as usize % 3];
        world.config.lease = (seed % 2 == 1).then_some(LEASE);
        world.config.message_port = Some(1);
        world.transfers = Some(Transfers::default());
    });
    world.transfers = Some(Transfers::with_cuts(0.2));
    for _ in 0..8 {
        world.costs = (0..world.config.shards).map(|_| 1000 >> world.rng.random_range(0..9)).collect();
        occupy_a_node(&mut world);
        world.advance(ms(10_000));
    }
    set_paused(&mut world, 0, true).unwrap();
    finish(&mut world, Faults::Planned).unwrap_or_else(|error| panic!("seed {seed}: {error}"));

    let transfers = world.transfers.unwrap();
    assert_eq!([transfers.used_twice, transfers.empty_starts], [0, 0], "seed {seed}");
    transfers.returns
}

#[test]
fn a_state_reaches_exactly_one_run_wherever_its_transfer_is_cut() {
    let returns: usize = seeds(0..repetitions(10, 2000)).map(move_with_cuts).sum();
    assert_total!(returns > 20, "only {returns} states were returned");
}

#[test]
fn a_third_node_waits_until_the_lender_has_taken_a_returned_state_back() {
    assert!(move_with_cuts(246) > 0);
}
