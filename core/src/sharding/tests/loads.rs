//! Shards that fail to load.

use super::world::{World, ms};

/// Starts four nodes, on which the shards that `fails` selects by node and shard do not load.
fn fleet(seed: u64, leases: bool, shards: u32, fails: impl Fn(usize, u32) -> bool) -> World {
    let mut world = World::new(seed, 4, leases);
    world.config.shards = shards;
    for node in 0..4 {
        world.nodes[node].unloadable = (0..shards).filter(|shard| fails(node, *shard)).collect();
        world.start(node);
    }
    world
}

fn starts(world: &World) -> usize {
    world.nodes.iter().map(|node| node.starts.len()).sum()
}

fn repair(world: &mut World) {
    world.nodes.iter_mut().for_each(|node| node.unloadable.clear());
}

#[test]
fn a_node_whose_loads_fail_gives_its_shards_away_and_tries_again() {
    for leases in [false, true] {
        let mut world = fleet(0, leases, 32, |node, _| node == 0);
        world.advance(ms(8000));
        world.check_settled().unwrap();
        assert_eq!(world.status(1).instances[0].weight, 0);
        let first = world.nodes[0].starts.len();
        for _ in 0..80 {
            world.advance(ms(1000));
            assert!(world.summary(0).problem.unwrap().contains("no disk"));
        }
        assert!((first + 1..=2 * first).contains(&world.nodes[0].starts.len()), "one more round, after 30 s");
        repair(&mut world);
        world.advance(ms(20_000));
        assert!(!world.history.held_by(0).is_empty() && world.summary(0).problem.is_none());
        world.history.check(world.now).unwrap();
    }
}

#[test]
fn a_running_node_gives_its_shards_away_if_it_can_load_no_more() {
    let mut world = fleet(0, true, 64, |_, _| false);
    world.advance(ms(5000));
    world.nodes[0].unloadable = (0..64).collect();
    world.kill(1);
    world.advance(ms(15_000));
    world.check_settled().unwrap();
}

#[test]
fn a_singleton_finds_the_one_node_that_can_load_it() {
    for healthy in 0..4 {
        let mut world = fleet(1, true, 1, |node, _| node != healthy);
        world.advance(ms(15_000));
        assert_eq!(world.history.held_by(healthy), [0]);
    }
}

#[test]
fn a_database_that_is_down_stops_no_running_shard() {
    let mut world = fleet(3, true, 64, |_, _| false);
    world.advance(ms(5000));
    world.nodes.iter_mut().for_each(|node| node.unloadable = (0..64).collect());
    world.kill(0);
    world.advance(ms(7000));
    let running = world.running();
    world.advance(ms(100_000));
    assert!(running > 32 && world.running() == running);
}

#[test]
fn the_first_node_to_recover_from_an_outage_keeps_only_its_share() {
    let mut world = fleet(4, false, 32, |_, _| true);
    world.advance(ms(40_000));
    repair(&mut world);
    world.restart(0);
    for _ in 0..30 {
        world.advance(ms(1000));
        assert!(world.status(0).instances.iter().all(|instance| instance.weight == 1));
    }
    world.check_settled().unwrap();
}

mod slow {
    use super::*;

    #[test]
    fn shards_that_fail_everywhere_back_off_and_move_no_other_shard() {
        for (leases, broken) in [(false, 1), (true, 1), (true, 8), (false, 32)] {
            let mut world = fleet(2, leases, 32, |_, shard| shard < broken);
            world.advance(ms(100_000));
            // The delays are 1, 2, 4, 8, 16, 30 and 30 s.
            assert_eq!((world.running(), starts(&world)), (32 - broken as usize, 32 + 7 * broken as usize));
            assert!((0..4).any(|node| world.summary(node).problem.is_some_and(|text| text.contains("no disk"))));
            repair(&mut world);
            world.advance(ms(32_000));
            world.check_settled().unwrap();
        }
    }
}
