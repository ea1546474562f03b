//! The expected reaction to single failures.

use super::Store;
use super::world::{LEASE, SHARDS, World, ms};
use crate::sharding::*;
use crate::test_support::seeds::seeds;

fn owners(world: &World, node: usize) -> Vec<Option<String>> {
    world.status(node).shards.into_iter().map(|shard| shard.owner).collect()
}

fn clear_starts(world: &mut World) {
    world.nodes.iter_mut().for_each(|node| node.starts.clear());
}

fn origins(world: &World) -> Vec<Origin> {
    world.nodes.iter().flat_map(|node| &node.starts).map(|(_, origin)| origin.clone()).collect()
}

#[test]
fn a_new_owner_learns_whether_the_previous_one_released_the_shard_or_died() {
    for leases in [false, true] {
        let mut world = World::settled(1, 3, leases);
        clear_starts(&mut world);
        world.input(0, Input::Leave);
        world.advance(ms(5000));
        assert!(world.nodes[0].machine.is_none(), "the node has left");
        assert!(origins(&world).contains(&Origin::Released(Peer::new("n0", "n0:80"))));
        assert!(origins(&world).iter().all(|origin| matches!(origin, Origin::Released(_))), "{:?}", origins(&world));

        clear_starts(&mut world);
        let held = world.history.held_by(1).len();
        world.kill(1);
        world.advance(ms(10_000));
        assert_eq!(origins(&world), vec![Origin::Failed(Peer::new("n1", "n1:80")); held]);
        world.check_settled().unwrap();
    }
}

#[test]
fn failover_takes_at_most_the_lease_and_three_seconds() {
    for seed in seeds(0..20) {
        let mut world = World::settled(seed, 4, true);
        let delay = world.random(2000);
        world.advance(delay);
        world.kill(seed as usize % 4);
        world.advance(LEASE + ms(3000));
        assert_eq!(world.running(), SHARDS as usize, "seed {seed}");
    }
}

#[test]
fn a_store_outage_stops_all_shards_and_moves_none() {
    let mut world = World::settled(2, 3, true);
    let before = world.status(0).shards;
    let until = world.now + LEASE * 4;
    world.nodes.iter_mut().for_each(|node| node.store_cut_until = until);
    world.advance(LEASE + ms(100));
    assert_eq!(world.running(), 0);
    assert!(world.summary(0).problem.unwrap().contains("lease store"));
    assert_eq!(world.nodes[0].events, [ShardingEvent::LeaseLost]);
    world.advance(LEASE);
    assert!((0..3).all(|node| owners(&world, node).iter().all(Option::is_none)), "stopped shards have no owner");
    world.advance(LEASE * 4);
    world.check_settled().unwrap();
    for (old, new) in before.iter().zip(world.status(0).shards) {
        assert!(old.owner == new.owner && old.moves == new.moves && old.epoch < new.epoch, "{old:?} {new:?}");
    }
}

#[test]
fn a_restart_inside_the_lease_gets_new_epochs() {
    let mut world = World::settled(3, 1, true);
    world.kill(0);
    world.start(0);
    world.advance(LEASE - ms(100));
    assert_eq!(world.running(), 0, "the old process may still be alive");
    world.advance(LEASE);
    world.check_settled().unwrap();
    assert!(world.status(0).shards.iter().all(|shard| shard.epoch == 2));
}

#[test]
fn a_hung_application_loses_its_shards_and_gets_them_back() {
    let mut world = World::settled(4, 3, true);
    let before = owners(&world, 1);
    world.nodes[0].hung_until = world.now + ms(20_000);
    world.advance(ms(15_000));
    assert_eq!((world.history.held_by(0).len(), world.running()), (0, SHARDS as usize));
    assert!(world.summary(0).problem.is_some());
    world.advance(ms(15_000));
    assert_eq!(owners(&world, 1), before);
    world.history.check(world.now).unwrap();
}

#[test]
fn a_wiped_or_restored_store_is_refused_until_the_table_is_back() {
    for wiped in [true, false] {
        let mut world = World::settled(5, 2, true);
        let backup = if wiped { Store::default() } else { world.stores[0].clone() };
        world.input(0, Input::Drain(true));
        world.advance(ms(5000));
        let latest = std::mem::replace(&mut world.stores[0], backup);
        world.advance(LEASE);
        assert!(world.summary(1).refusal.unwrap().contains("wiped or restored"));
        assert_eq!(world.running(), 0);
        world.kill(0);
        world.start(0);
        world.advance(LEASE * 2);
        assert!(world.running() == 0 && world.summary(0).refusal.is_some(), "a new process learns of the loss");
        world.stores[0] = latest;
        world.advance(LEASE * 4);
        world.check_settled().unwrap();
        world.history.check(world.now).unwrap();
    }
}

#[test]
fn a_node_with_another_shard_count_is_refused_and_disturbs_no_shard() {
    for leases in [false, true] {
        let mut world = World::new(6, 3, leases);
        (1..3).for_each(|node| world.start(node));
        world.advance(ms(5000));
        clear_starts(&mut world);
        world.config.shards = SHARDS + 1;
        world.start(0);
        world.advance(ms(10_000));
        assert!(world.summary(0).refusal.unwrap().contains("configured with 9"));
        assert_eq!((origins(&world).len(), world.running(), world.summary(1).problem), (0, SHARDS as usize, None));
    }
}

#[test]
fn an_isolated_node_reports_the_minority_and_stops_only_if_configured() {
    for stops in [false, true] {
        let mut world = World::new(7, 3, false);
        world.config.stop_in_minority = stops;
        (0..3).for_each(|node| world.start(node));
        world.advance(ms(5000));
        world.nodes[0].isolated_until = world.now + ms(20_000);
        world.advance(ms(15_000));
        assert_eq!(world.nodes[0].events, [ShardingEvent::Minority { live: 1, stable: 3 }]);
        assert!(world.nodes[1].events.is_empty());
        assert_eq!(world.history.held_by(0).len(), if stops { 0 } else { SHARDS as usize });
        world.advance(ms(15_000));
        assert_eq!(world.nodes[0].events.last(), Some(&ShardingEvent::MinorityEnded));
        world.check_settled().unwrap();
    }
}

#[test]
fn a_shard_that_keeps_failing_is_a_problem() {
    let mut world = World::new(12, 1, false);
    world.config.shards = 1;
    world.start(0);
    for _ in 0..400 {
        world.advance(ms(100));
        world.crash_shard(0);
    }
    assert!(world.summary(0).problem.unwrap().contains("shard 0 has not been served"));
    world.advance(ms(5000));
    assert_eq!(world.summary(0).problem, None);
}

#[test]
fn graceful_leaves_cause_no_minority() {
    let mut world = World::settled(8, 5, false);
    (1..5).for_each(|node| world.input(node, Input::Leave));
    world.advance(ms(20_000));
    assert!(world.nodes[0].events.is_empty());
    world.check_settled().unwrap();
}

#[test]
fn a_shard_returns_from_its_stand_in_by_an_ordinary_handoff() {
    let mut world = World::settled(9, 3, false);
    let held = world.history.held_by(0);
    clear_starts(&mut world);
    world.nodes[0].paused_until = world.now + ms(16_000);
    world.advance(ms(25_000));
    assert!(matches!(world.nodes[0].events[..], [ShardingEvent::Paused { duration }] if duration >= ms(15_000)));
    let starts = &world.nodes[0].starts;
    assert!(!held.is_empty() && starts.len() == held.len(), "the outdated runs were replaced: {starts:?}");
    assert!(starts.iter().all(|(_, origin)| matches!(origin, Origin::Released(_))), "{starts:?}");
    world.check_settled().unwrap();
}

#[test]
fn a_shard_that_is_not_released_in_time_starts_with_a_warning() {
    let mut world = World::settled(10, 2, false);
    clear_starts(&mut world);
    world.nodes[0].hung_until = world.now + ms(60_000);
    world.input(0, Input::Drain(true));
    world.advance(ms(14_900));
    assert_eq!(world.status(0).counters.cancelled, 0);
    world.advance(ms(1600));
    assert!(world.history.held_by(0).is_empty(), "the shards are cancelled after half of the timeout");
    world.advance(ms(12_500));
    assert_eq!(origins(&world), []);
    world.advance(ms(3000));
    assert_eq!(origins(&world)[0], Origin::TimedOut(Peer::new("n0", "n0:80")));
    world.advance(ms(40_000));
    world.check_settled().unwrap();
}

#[test]
fn moves_proceed_without_a_silent_participant_after_a_third_of_the_timeout() {
    let mut world = World::new(13, 3, false);
    world.config.shards = 32;
    world.death_timeout = ms(60_000);
    let mut world = world.started();
    clear_starts(&mut world);
    world.kill(2);
    world.input(0, Input::Drain(true));
    world.advance(ms(9900));
    assert_eq!(origins(&world), []);
    world.advance(ms(2100));
    assert!(origins(&world).contains(&Origin::Released(Peer::new("n0", "n0:80"))));
}

#[test]
fn an_instance_that_returns_without_the_table_loses_its_claim() {
    let mut world = World::settled(11, 3, false);
    world.kill(0);
    world.config.weight = None;
    world.start(0);
    world.advance(ms(35_000));
    world.check_settled().unwrap();
    assert_eq!(world.status(1).instances.len(), 2);
}

/// Returns a fleet in which node 0 runs all shards, because the other two are in their first catch-up.
fn catching_up(leases: bool) -> World {
    let mut world = World::new(1, 3, leases);
    for node in 0..3 {
        world.start(node);
        world.nodes[node].catching_up = node > 0;
    }
    world.advance(ms(20_000));
    assert_eq!(world.history.held_by(0).len(), SHARDS as usize);
    world
}

#[test]
fn only_the_first_catch_up_keeps_shards_away() {
    for leases in [false, true] {
        let mut world = catching_up(leases);
        for is_catching_up in [false, true] {
            world.nodes[1].catching_up = is_catching_up;
            world.advance(ms(10_000));
            world.check_settled().unwrap();
            assert!(!world.history.held_by(1).is_empty() && world.nodes[2].starts.is_empty());
        }
    }
}

#[test]
fn nodes_that_are_catching_up_take_the_shards_of_the_last_other_node() {
    for leases in [false, true] {
        let mut world = catching_up(leases);
        world.input(0, Input::Leave);
        while world.nodes[0].machine.is_some() {
            world.advance(ms(10));
        }
        assert!(world.nodes[1].starts.len() + world.nodes[2].starts.len() >= SHARDS as usize, "the leave waits");
        world.advance(ms(10_000));
        world.check_settled().unwrap();
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_node_that_alone_sees_a_crash_takes_no_shard_from_a_responsive_owner() {
        for (victim, witness) in (0..5).flat_map(|victim| (1..5).map(move |step| (victim, (victim + step) % 5))) {
            let mut world = World::settled(1, 5, false);
            let lag = 3 * world.config.handoff_timeout;
            world.nodes.iter_mut().for_each(|node| node.detection_lag = lag);
            world.nodes[witness].detection_lag = ms(0);
            world.kill(victim);
            world.advance(2 * lag);
            world.check_settled().unwrap();
            world.history.check(world.now).unwrap();
        }
    }
}
