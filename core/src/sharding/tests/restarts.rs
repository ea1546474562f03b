//! The time limits and the cost of crashes and restarts.

use std::time::Duration;

use rand::RngExt as _;

use super::world::{DEATH_TIMEOUT, LEASE, SHARDS, World, ms};
use crate::sharding::Input;
use crate::test_support::seeds::{repetitions, seeds};

/// Returns a running fleet whose ring is too slow to help with a failover.
fn leased(seed: u64, nodes: usize, shards: u32, lease: Duration) -> World {
    let mut world = World::new(seed, nodes, true);
    world.config.shards = shards;
    world.config.lease = Some(lease);
    world.death_timeout = ms(120_000);
    world.config.handoff_timeout = ms(30_000);
    let mut world = world.started();
    let delay = world.random(5000);
    world.advance(delay);
    world
}

fn an_owner(world: &World) -> usize {
    (0..world.nodes.len()).find(|node| !world.history.held_by(*node).is_empty()).unwrap()
}

/// Restarts an owner every `uptime` ms. Returns the time from the first crash until each of its shards has run again.
fn crash_loop(world: &mut World, uptime: u64) -> Duration {
    let victim = an_owner(world);
    let mut waiting = world.history.held_by(victim);
    for time in (0..100_000).step_by(100) {
        if time % uptime == 0 {
            world.restart(victim);
        }
        world.advance(ms(100));
        waiting.retain(|shard| (0..world.nodes.len()).all(|node| !world.history.held_by(node).contains(shard)));
        if waiting.is_empty() {
            world.history.check(world.now).unwrap();
            return ms(time + 100);
        }
    }
    Duration::MAX
}

#[test]
fn a_crash_loop_does_not_delay_the_failover() {
    for (seed, uptime) in (0..).zip([500, 2000, 6000, 9500, 10_500].repeat(4)) {
        let mut world = leased(seed, 3, if seed % 2 == 0 { SHARDS } else { 1 }, ms(10_000));
        world.nodes.iter_mut().for_each(|node| node.seedless = seed >= 10 && uptime > 1000);
        let victim = an_owner(&world);
        let took = crash_loop(&mut world, uptime);
        assert_eq!(world.nodes[victim].starts, [], "seed {seed}: the shards went to a process that will crash again");
        assert!(took <= ms(13_000), "seed {seed}, uptime {uptime}: {took:?}");
    }
}

#[test]
fn without_leases_a_crash_loop_delays_shards_by_at_most_the_wait_for_a_view() {
    for (seed, uptime) in (0..).zip([600, 900, 3000, 6000]) {
        let took = crash_loop(&mut World::settled(seed, 3, false), uptime);
        assert!(took <= ms(13_000), "uptime {uptime}: {took:?}");
    }
}

#[test]
fn without_leases_the_failover_follows_the_ring() {
    let mut world = World::settled(0, 5, false);
    (0..3).for_each(|node| world.kill(node));
    world.advance(DEATH_TIMEOUT + ms(2000));
    world.check_settled().unwrap();
}

#[test]
fn any_number_of_crashes_fails_over_within_four_thirds_of_the_lease_and_three_seconds() {
    for seed in seeds(0..21).map(|seed| seed as usize) {
        let lease = [LEASE, ms(10_000), ms(30_000)][seed % 3];
        let mut world = leased(seed as u64, 9, 32, lease);
        (0..2 + seed % 7).for_each(|dead| world.kill((seed + dead) % 9));
        world.advance(lease * 4 / 3 + ms(3000));
        assert_eq!(world.running(), 32, "seed {seed}");
        world.history.check(world.now).unwrap();
    }
}

#[test]
fn a_healthy_node_only_renews_its_session_and_reads_two_others() {
    let mut world = leased(0, 7, SHARDS, ms(10_000));
    (0..3).for_each(|node| world.kill(node));
    world.advance(ms(8000));
    (0..3).for_each(|node| world.start(node));
    world.advance(ms(60_000));
    world.requests = 0;
    world.advance(ms(30_000));
    assert!(world.requests <= 7 * (9 + 2 * 30), "{}", world.requests);
}

#[test]
fn a_fleet_that_crashes_as_a_whole_starts_each_shard_once_and_removes_its_sessions() {
    for (seed, shards) in (0..).zip([1, 32, 1, 32]) {
        let mut world = leased(seed, 4, shards, LEASE);
        for _ in 0..3 {
            (0..4).for_each(|node| world.kill(node));
            (0..4).for_each(|node| world.start(node));
            world.advance(ms(500));
        }
        world.advance(LEASE * 3 - ms(500));
        world.check_settled().and_then(|()| world.check_keys()).unwrap();
        assert_eq!(world.nodes.iter().map(|node| node.starts.len()).sum::<usize>(), shards as usize);
    }
}

#[test]
fn many_restarts_leave_no_session_behind() {
    let mut world = World::settled(0, 3, true);
    for restart in 0..repetitions(150, 1000) {
        let node = world.rng.random_range(0..3);
        let uptime = world.random(1000);
        if restart % 50 == 0 {
            world.nodes[node].id = format!("r{restart}").into();
        }
        world.restart(node);
        world.advance(uptime);
    }
    world.advance(LEASE * 3);
    world.check_settled().and_then(|()| world.check_keys()).unwrap();
    world.history.check(world.now).unwrap();
}

#[test]
fn a_lone_node_without_leases_waits_five_seconds_to_be_found() {
    for found in [true, false] {
        let mut world = World::settled(0, 2, false);
        world.input(0, Input::Leave);
        world.advance(ms(5000));
        world.nodes[0].seedless = true;
        world.start(0);
        world.nodes[0].isolated_until = world.now + ms(if found { 3000 } else { 60_000 });
        world.advance(ms(5200));
        assert_eq!(world.history.held_by(0).len() == SHARDS as usize, !found);
        assert_eq!(world.history.check(world.now).is_ok(), found);
    }
}

#[test]
fn a_store_that_only_serves_reads_is_one_lasting_problem() {
    let mut world = World::settled(0, 2, true);
    world.store_is_full = true;
    world.advance(LEASE / 2);
    for _ in 0..10_000 {
        world.advance(ms(2));
        assert!(world.summary(0).problem.is_some_and(|problem| problem.contains("full")));
    }
    world.store_is_full = false;
    world.advance(LEASE * 3);
    assert_eq!((world.check_settled(), world.summary(0).problem), (Ok(()), None));
}

mod slow {
    use super::*;

    #[test]
    fn shards_keep_running_until_their_turn_at_the_lease_table() {
        let mut stopped_at_once = 0;
        let mut moved = 0;
        for seed in 0..6 {
            let mut world = leased(seed, 16, 512, ms(10_000));
            moved += world.history.held_by(0).len();
            world.input(0, Input::Drain(true));
            let stopped = (0..400).map(|_| {
                world.advance(ms(10));
                512 - world.running()
            });
            stopped_at_once += stopped.max().unwrap();
            world.check_settled().unwrap();
        }
        assert!(stopped_at_once * 5 < moved * 3, "{stopped_at_once} of {moved}");
    }

    #[test]
    fn with_leases_bystanders_do_not_publish_each_view() {
        let mut world = leased(0, 16, 256, ms(10_000));
        world.input(0, Input::Drain(true));
        world.advance(ms(4000));
        // The drained node's leave changes the view, but moves no shard. Claims are refreshed every fourth second.
        world.advance(ms(10_700 - world.now.as_millis() as u64 % 2000));
        world.publications = 0;
        world.input(0, Input::Leave);
        world.advance(ms(1000));
        assert!(world.nodes[0].machine.is_none() && world.publications <= 3, "{}", world.publications);
    }
}
