//! Chat rooms that live in the memory of sharded actors, on complete nodes in virtual time. A timer bills their posts.
//!
//! Odd seeds use leases. Each seed runs three of the `episodes` under load.
//!
//! A shard may lose a confirmed post only if its node died or was cut off, or if it panicked, could not decode its
//! state or exceeded a limit. A running node must then name the shard in `shard_state_lost`. Timers save the posts for
//! billing, and every post that is not lost must be saved exactly once. Overlapping leaves may neither lose a post nor
//! report a loss. `scripts/soak stops` checks them with real processes.

mod balancing;
mod calls;
mod episodes;
mod fleet;
mod obstacles;
mod oracle;
mod room;
mod shedding;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use annulus_core::kv::panic_text;
use annulus_core::test_support::seeds::{repetitions, seeds};
use rand::RngExt as _;

use self::episodes::{Episode, HARMLESS, LOSSY, overlapping_leaves};
use self::fleet::Fleet;
use self::room::World;

const SECOND: Duration = Duration::from_secs(1);
const SHARDS: u32 = 24;

/// Runs three episodes. Only one of them may lose data, so that an earlier report cannot hide a silent loss.
fn run(seed: u64, world: &World, harmless: &[Episode]) {
    let mut fleet = Fleet::start(seed, world.clone());
    let turn = (seed / 2) as usize;
    let mut episodes = vec![harmless[turn % harmless.len()], harmless[fleet.rng.random_range(0..harmless.len())]];
    episodes.insert(fleet.rng.random_range(0..=2), LOSSY[turn % LOSSY.len()]);
    for episode in episodes {
        fleet.play(episode);
    }
}

/// In this seed, a node returns from an isolation and gets its shards back before it sees the interim owner's claim.
#[test]
fn a_returning_node_gets_the_state_of_an_owner_that_it_never_saw() {
    run(135, &World::default(), &HARMLESS[..10]);
}

#[test]
fn healthy_shards_keep_their_state_and_every_loss_is_reported() {
    check_seeds(2 * HARMLESS.len() as u64, |seed, world| run(seed, world, &HARMLESS));
}

#[test]
fn a_seed_of_the_rooms_replays_exactly() {
    crate::replay::check(|seed| run(seed, &World::default(), &HARMLESS));
}

#[test]
fn overlapping_leaves_save_each_post_once_and_report_no_loss() {
    check_seeds(12, |seed, world| Fleet::start(seed, world.clone()).play(overlapping_leaves));
}

/// Runs `count` seeds, or 2,000 in a soak, and lists those that fail.
fn check_seeds(count: u64, run: impl Fn(u64, &World)) {
    let seeds: Vec<_> = seeds(0..repetitions(count, 2000)).collect();
    let mut failures = Vec::new();
    for &seed in &seeds {
        let world = World::default();
        let result = catch_unwind(AssertUnwindSafe(|| run(seed, &world)));
        let record = world.lock();
        if seeds.len() == 1 || (result.is_err() && failures.len() < 3) {
            println!("History of seed {seed}:\n{}", record.history.join("\n"));
        }
        if let Err(panic) = result {
            failures.push(format!("ANNULUS_SEED={seed} ({}): {}", record.episode, panic_text(&*panic)));
        }
    }
    assert!(failures.is_empty(), "{} of {} seeds failed:\n{}", failures.len(), seeds.len(), failures.join("\n"));
    println!("{} seeds passed", seeds.len());
}
