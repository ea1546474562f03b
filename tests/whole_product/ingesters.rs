//! The log service of `examples/ingester`, on complete nodes in virtual time.
//!
//! Clients write and query throughout, and keep their own record of the acknowledged lines. The operator follows
//! `docs/replication.md`, so no request may fail, and each query must return every line that was acknowledged before
//! it began. Each seed runs the `episodes` and the `migration` in an order of its own, starting on a central store.

mod clients;
mod episodes;
mod fleet;
mod migration;
mod overlaps;

use annulus_core::test_support::seeds::seeds;
use ingester::actor::{Adopt, PAGE, Push, Refusal};
use rand::seq::SliceRandom as _;

use self::episodes::{Episode, OPERATIONS};
use self::fleet::{Callback, Fleet};
use crate::SECOND;

fn run(seed: u64, per_zone: usize, mut episodes: Vec<Episode>) {
    let mut fleet = Fleet::start(seed, per_zone, Callback::Example);
    episodes.shuffle(&mut fleet.rng);
    for episode in episodes {
        episode(&mut fleet);
        fleet.audit();
    }
    let elapsed = fleet.cluster.elapsed();
    println!("seed {seed}: {} in {elapsed:.0?} of virtual time", fleet.record.borrow());
}

/// Leaves out the migration, because gossip takes most of the processor time.
#[test]
fn three_ingesters_keep_every_acknowledged_line() {
    seeds(0..1).for_each(|seed| run(seed, 1, OPERATIONS.into()));
}

#[test]
fn queries_and_hand_overs_continue_beyond_one_page() {
    let mut fleet = Fleet::start(0, 1, Callback::Example);
    (0..2).for_each(|_| fleet.write("small-0", PAGE - 1));
    episodes::replace_every_ingester(&mut fleet);
    fleet.audit();
}

/// Two ingesters that leave together could otherwise hand their lines to each other.
#[test]
fn a_leaving_ingester_adopts_no_lines() {
    let fleet = Fleet::start(0, 1, Callback::Example);
    let number = fleet.ingesters()[0];
    let ring = fleet.ring(number).snapshot();
    let instance = ring.instance(fleet.cluster.node(number).id()).unwrap();
    let adopt = || {
        let lines = Push { tenant: "small-0".to_owned(), lines: Vec::new() };
        fleet.cluster.run(fleet.client().ingesters.actors.ask(instance, Adopt(lines))).unwrap()
    };
    adopt().unwrap();
    fleet.cluster.begin_leave(number);
    fleet.cluster.advance(SECOND / 2);
    assert!(matches!(adopt(), Err(Refusal::Leaving)));
}

#[test]
fn two_ingesters_leave_together_without_an_alarm() {
    for seed in seeds(0..1) {
        let mut fleet = Fleet::start(seed, 1, Callback::Example);
        (0..2).for_each(|_| fleet.add("a"));
        fleet.settle();
        let leaving = fleet.in_zone("a").split_off(1);
        for number in &leaving {
            fleet.ring(*number).set_unregister_on_shutdown(true);
            fleet.cluster.begin_leave(*number);
        }
        for _ in 0..500 {
            fleet.cluster.advance(SECOND / 50);
            let mut problems = fleet.cluster.nodes().flat_map(annulus::Node::problems);
            let alarm = problems.find(|problem| problem.code.starts_with("hand_over_"));
            assert!(alarm.is_none(), "seed {seed}: {alarm:?}");
        }
        fleet.remove(&leaving);
        fleet.settle();
        fleet.audit();
    }
}

mod slow {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use annulus_core::kv::panic_text;
    use annulus_core::test_support::seeds::repetitions;

    use super::*;

    fn run_with_migration(seed: u64) {
        let per_zone = [2, 1, 2, 1, 2, 1, 2, 3][seed as usize % 8];
        run(seed, per_zone, [&OPERATIONS[..], &[migration::migrate as Episode]].concat());
    }

    #[test]
    fn replacements_that_displace_dead_ingesters_from_a_shard_get_their_lines() {
        run_with_migration(112);
    }

    #[test]
    fn replacements_that_join_before_a_crash_is_noticed_get_their_lines() {
        run_with_migration(56);
    }

    #[test]
    fn migrating_fleets_keep_every_acknowledged_line() {
        let mut failures = Vec::new();
        for seed in seeds(0..repetitions(4, 200)) {
            if let Err(panic) = catch_unwind(|| run_with_migration(seed)) {
                failures.push(format!("ANNULUS_SEED={seed}: {}", panic_text(&*panic)));
            }
        }
        assert!(failures.is_empty(), "{} seeds failed:\n{}", failures.len(), failures.join("\n"));
    }

    /// Shows that the clients notice a loss.
    #[test]
    fn a_hand_over_that_copies_nothing_loses_lines() {
        let mut fleet = Fleet::start(0, 2, Callback::Idle);
        fleet.write("small-0", 100);
        let replace = AssertUnwindSafe(|| {
            episodes::replace_every_ingester(&mut fleet);
            fleet.audit();
        });
        let panic = catch_unwind(replace).unwrap_err();
        assert!(panic_text(&*panic).contains("acknowledged lines are missing"), "{}", panic_text(&*panic));
    }
}
