//! Migrates fleets of complete nodes while clients use them, and checks everything that the clients are told.
//!
//! A seed selects the stores, the operator's steps, the pauses and the clients' requests. Odd seeds inject faults.
//! Every step must also end in time, as `progress` states. After the migration, each seed runs the episodes in
//! `afterwards`, then restarts and crashes nodes that run shard tables. It ends with a power cut of the whole fleet.
//!
//! - `ANNULUS_SEED=100..200` runs a range of seeds, and prints one line for each that fails.
//! - `ANNULUS_SEED=137` replays one seed, and prints the history of the key that failed.
//! - `ANNULUS_KEY=app/map/3` adds that key's writes in the simulated servers to the history.

#![allow(clippy::unwrap_used)]
#![cfg_attr(not(feature = "slow"), allow(dead_code, unused_imports, reason = "the slow tests share these helpers"))]

mod address_swaps;
mod afterwards;
mod balancer;
mod batch;
mod call_offs;
mod clients;
#[cfg(feature = "slow")]
mod departures;
mod faults;
mod fleet;
mod flips;
mod history;
mod messages;
mod operator;
mod oracle;
mod ordinary;
mod power_cut;
mod progress;
mod real_servers;
mod replay;
mod restarts;
mod ring;
mod rollbacks;
mod rooms;
mod rows;
mod server;
mod stories;
mod tables;
mod trust;
mod values;
mod verdict;
mod world;

use std::time::Duration;

use crate::batch::Outcome;
use crate::fleet::Setup;
use crate::world::World;

/// The simulations spend much of their time in the allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const SECOND: Duration = Duration::from_secs(1);

/// In this seed, a replica of the new store lags from before the backfill until after the flip.
#[test]
fn a_lagging_replica_hides_no_old_value_after_a_flip() {
    check_migration(305);
}

/// Runs a seed until its migration is complete. The history has no timed steps.
fn check_migration(seed: u64) {
    operator::migrate(&mut World::start(Setup::untimed(seed))).unwrap();
}

/// Like [`check_migration`], with the later phases.
fn check_all_phases(seed: u64) {
    assert!(run_with(Setup::untimed(seed)).passed);
}

fn run(seed: u64) -> Outcome {
    run_with(Setup::of(seed))
}

fn run_with(setup: Setup) -> Outcome {
    let mut world = World::start(setup);
    let result = operator::migrate(&mut world)
        .and_then(|()| afterwards::run(&mut world))
        .and_then(|()| restarts::run(&mut world))
        .and_then(|nodes| power_cut::run(&mut world, nodes));
    Outcome::report(&world, &result)
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn seeded_migrations_keep_what_clients_were_told() {
        batch::check(0..18, run);
    }

    #[test]
    fn a_seed_of_the_migrations_replays_exactly() {
        replay::check(|seed| assert!(run(seed).passed));
    }

    #[test]
    fn the_regression_seeds_of_the_migration_pass_the_later_phases_too() {
        [305, 426, 465, 466, 531, 574, 777, 840, 1625, 1861].into_iter().for_each(check_all_phases);
    }

    /// In this seed, an increment reaches the old store without a reply. Its node then flips, and increments again.
    #[test]
    fn an_unanswered_increment_does_not_replace_those_after_the_flip() {
        check_migration(777);
    }

    /// In this seed, the whole fleet crashes twice. The second time, two nodes start empty before the third loads its
    /// disk.
    #[test]
    fn an_earlier_load_of_a_disk_does_not_look_outdated_to_nodes_that_started_empty() {
        check_all_phases(1909);
    }

    /// In this seed, a node creates a key while its own delete of the absent key is reading the old store.
    #[test]
    fn a_key_created_during_its_delete_is_the_same_in_both_stores() {
        check_migration(840);
    }

    /// In this seed, a delete discards another node's write, and the fleet flips a few seconds later.
    #[test]
    fn a_discarded_write_leaves_the_new_store_before_the_flip() {
        check_migration(1625);
    }

    /// In these seeds, a removal finds nothing in the old store just before a write arrives there. In the first, a
    /// canary reads the new store.
    #[test]
    fn a_write_and_a_removal_that_overlap_leave_the_stores_equal() {
        [354, 368].into_iter().for_each(check_migration);
    }

    /// In this seed, a node leaves while a shard is returning to the place that a paused plan gives it.
    #[test]
    fn a_rolling_restart_keeps_a_paused_placement() {
        check_migration(114);
    }

    /// In this seed, a node changes its claim for a table long after it has left that table.
    #[test]
    fn a_leave_that_has_ended_in_time_is_not_reported_as_late() {
        check_all_phases(457);
    }

    /// In this seed, a write to a `MergeMap` follows its own node's delete, but is acknowledged first.
    #[test]
    fn a_write_that_is_answered_before_the_delete_that_it_follows_reaches_both_stores() {
        check_migration(1324);
    }

    /// In this seed, a write creates a key in a central store while a removal finds no key in gossip.
    #[test]
    fn a_removal_that_wins_in_a_central_store_wins_in_gossip_too() {
        check_migration(1624);
    }

    /// In this seed, the old store is down for as long as the tombstone of a replaced node's claim lives.
    #[test]
    fn a_claim_left_in_the_old_store_does_not_keep_the_stores_unequal() {
        check_migration(465);
    }

    /// In this seed, the clocks are behind at boot, and an old disk has the tombstone of an entry that was created
    /// again.
    #[test]
    fn a_clock_that_is_behind_does_not_let_an_old_tombstone_erase_a_later_entry() {
        check_all_phases(60);
    }

    /// In this seed, the clocks are behind at boot, and an outdated disk first meets a member that cannot tell its age.
    #[test]
    fn a_clock_that_is_behind_does_not_make_a_long_stop_look_brief() {
        check_all_phases(1266);
    }

    /// In this seed, a delete in the old store overtakes the gossip of a write, and a restore then stops all repair.
    #[test]
    fn a_write_that_gossip_delivers_after_its_mirrored_delete_is_removed() {
        check_migration(1861);
    }

    /// In this seed, a race leaves an entry in the new store only, and a node that reads gossip then deletes the key.
    #[test]
    fn a_delete_removes_an_old_entry_that_only_the_other_store_has() {
        check_migration(466);
    }

    /// In this seed, the same happens to a `MergeMap`, whose entries have no stamps.
    #[test]
    fn a_delete_removes_an_entry_without_a_stamp_that_only_the_other_store_has() {
        check_migration(426);
    }

    /// In this seed, the key is deleted again only five seconds after such a race.
    #[test]
    fn a_delete_removes_a_recent_entry_that_only_the_other_store_has() {
        check_migration(574);
    }

    /// In this seed, all nodes reach `shadow` some seconds before the leader can record that.
    #[test]
    fn a_dry_run_reports_closed_gates_while_the_previous_step_is_recorded() {
        check_migration(531);
    }

    /// In this seed, a counter is created again after its delete was purged, and a disk from before the delete returns.
    #[test]
    fn an_outdated_disk_does_not_hide_the_increments_of_a_recreated_counter() {
        check_all_phases(721);
    }

    /// In this seed, a node gets its values from a disk that was off for a month, and soon restarts alone.
    #[test]
    fn the_hold_on_removals_outlasts_the_restart_of_a_node_that_started_empty() {
        check_all_phases(1135);
    }
}
