//! Rooms that are placed by load. A fault strikes as the first plan spreads, and another episode follows under that
//! plan.

use std::time::Duration;

use rand::RngExt as _;

use super::episodes::{Episode, HARMLESS, LOSSY, crash, isolation, restart_cleanly};
use super::fleet::Fleet;
use super::oracle::Allowed;
use super::room::World;
use super::{SECOND, SHARDS, check_seeds};

/// The owner with the smallest id.
const PLANNER: usize = 1;

#[test]
fn moves_for_load_keep_the_state_and_every_loss_is_reported() {
    check_seeds(10, run);
}

/// In this seed, the planner is cut off after it has received a state, and the old owner gives that state to a third
/// node.
#[test]
fn a_state_whose_arrival_was_not_confirmed_is_used_once() {
    run(512, &World::default());
}

/// In this seed, the planner returns from a partition with the verdict that a healthy node is dead.
#[test]
fn a_healed_partition_takes_no_shard_from_a_healthy_node() {
    run(1642, &World::default());
}

fn run(seed: u64, world: &World) {
    world.lock().costs = vec![0; SHARDS as usize];
    let mut fleet = Fleet::start(seed, world.clone());
    overload_an_owner(&mut fleet);
    // The first plan is due three minutes after the last owner has joined.
    fleet.cluster.advance((175 * SECOND).saturating_sub(fleet.cluster.elapsed()));

    // Only one of the episodes may lose data.
    let turn = (seed / 10) as usize;
    let harmless = HARMLESS[turn % HARMLESS.len()];
    let lossy = LOSSY[turn % LOSSY.len()];
    let episodes: [Episode; 2] = match seed / 2 % 5 {
        0 => [planner_crashes, harmless],
        1 => [planner_is_cut_off, harmless],
        2 => [rollback, lossy],
        3 => [undisturbed, lossy],
        _ => [undisturbed, harmless],
    };
    episodes.into_iter().for_each(|episode| fleet.play(episode));
}

/// Makes the rooms of one owner costly, in a third of the seeds absurdly so.
fn overload_an_owner(fleet: &mut Fleet) {
    let mut groups: Vec<_> = fleet.owners.iter().map(|owner| fleet.shards_on(*owner)).collect();
    groups.retain(|shards| shards.len() > 2);
    let hot = &groups[fleet.rng.random_range(0..groups.len())];
    let cost = [3000, 50_000, u64::MAX][fleet.rng.random_range(0..3)];
    fleet.log(format!("the shards {hot:?} cost {cost}"));
    fleet.world.lock().costs =
        (0..SHARDS).map(|shard| if hot.contains(&shard) { cost } else { fleet.rng.random_range(0..500) }).collect();
}

/// Advances until shortly after the first plan. Returns the shards that the planner has run or is about to run.
fn await_plan(fleet: &mut Fleet, then: &str) -> Vec<u32> {
    let delay = fleet.draw(&[5, 40, 200]);
    fleet.begin(format!("a plan spreads with delays of up to {delay:?}, and {then}"));
    fleet.delay_links(delay);
    let mut shards = fleet.shards_on(PLANNER);
    let table = fleet.table(PLANNER);
    let moved = (0..1500).find_map(|_| {
        fleet.cluster.advance(SECOND / 50);
        table.status().shards.into_iter().find(|shard| shard.moved_for_load)
    });
    let moved = moved.expect("no shard moved for load");
    fleet.log(format!("shard {} moves to {:?}", moved.shard, moved.target));
    shards.extend((moved.target == Some(format!("node-{PLANNER}"))).then_some(moved.shard));
    fleet.cluster.advance(fleet.rng.random_range(Duration::ZERO..4 * delay));
    shards
}

fn undisturbed(fleet: &mut Fleet, _: usize) -> Allowed {
    await_plan(fleet, "nothing fails");
    Allowed::default()
}

fn planner_crashes(fleet: &mut Fleet, _: usize) -> Allowed {
    let shards = await_plan(fleet, "the planner crashes");
    crash(fleet, PLANNER);
    Allowed::loss_of(shards)
}

fn planner_is_cut_off(fleet: &mut Fleet, _: usize) -> Allowed {
    let shards = await_plan(fleet, "the planner is cut off");
    isolation(fleet, PLANNER);
    // If a state was on its way to the planner, its old owner reports the loss too, up to a handoff timeout from now.
    fleet.cluster.advance(31 * SECOND);
    Allowed::loss_of(shards)
}

fn rollback(fleet: &mut Fleet, victim: usize) -> Allowed {
    await_plan(fleet, &format!("node-{victim} runs without balancing for a while"));
    fleet.world.lock().unbalanced_node = Some(victim);
    restart_cleanly(fleet, victim);
    fleet.settle();
    assert!(fleet.table(PLANNER).status().shards.iter().all(|shard| !shard.moved_for_load));
    fleet.world.lock().unbalanced_node = None;
    restart_cleanly(fleet, victim)
}
