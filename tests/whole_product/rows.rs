//! Replicated rows on complete nodes in virtual time, under a careless operator.
//!
//! A seed starts all its `episodes` and `faults` at random times, so they overlap. The operator deletes a disk as soon
//! as a leave is clean, and empties the next volume as soon as an instance is ready. Clients write and read throughout.
//! Some seeds have one of the `strains` instead of most episodes. Disks have the included store or another one.
//! The comparison in the background is off, because it would hide the faults of the other repairs.
//!
//! | Module | Checks |
//! |---|---|
//! | `ledger` | A read returns every row that was acknowledged before it began |
//! | `availability` | A request fails only while its caller misses members in two domains, and never in an orderly seed |
//! | `recovery` | Afterwards, without an operator, the fleet is healthy and each row is on exactly its replicas |
//!
//! - `ANNULUS_SEED=137` replays one seed, and prints its journal. `RUST_LOG=annulus=debug` adds the nodes' logs.
//! - `ANNULUS_OMIT=Pull` leaves out that rule.

mod availability;
mod clients;
mod counts;
mod episodes;
mod faults;
mod fleet;
mod ledger;
mod operator;
mod recovery;
mod setup;
mod strains;
mod world;

use std::time::Duration;

use annulus::internal::Rule;
use annulus_core::test_support::seeds::seeds;
use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use rand::seq::IndexedRandom as _;
use tracing::subscriber::DefaultGuard;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;

use self::fleet::Fleet;
use self::setup::{Setup, Stores, Strain};
use crate::SECOND;
use crate::batch::{Outcome, is_only_seed};
use crate::replay::VirtualTime;

const RULES: [Rule; 6] = [Rule::BothLayouts, Rule::DiskIds, Rule::Consensus, Rule::Pull, Rule::Confirm, Rule::Wait];

/// The period within which the episodes of a seed begin.
const PERIOD: Duration = Duration::from_secs(60);

/// The number of episodes that a seed draws from `faults::FURTHER`.
const FURTHER: usize = 3;

#[derive(Clone, Copy)]
struct Episode {
    name: &'static str,
    run: for<'a> fn(&'a Fleet) -> LocalBoxFuture<'a, ()>,
}

/// Lists `async` functions as episodes.
macro_rules! episode_list {
    ($($function:path),+ $(,)?) => {
        &[$($crate::rows::Episode { name: stringify!($function), run: |fleet| Box::pin($function(fleet)) }),+]
    };
}
use episode_list;

fn plan(fleet: &Fleet) -> Vec<Episode> {
    let mut plan = fleet.setup.strain.map_or(episodes::ORDERLY, strains::episodes).to_vec();
    match fleet.setup.strain {
        _ if fleet.setup.is_orderly => {}
        // Until it is noticed, a restored record voids the guarantees on which the checks under faults rely.
        Some(Strain::Snapshots) => {}
        Some(_) => plan.extend(faults::WITHOUT_LOSS),
        None => {
            plan.extend([episodes::CARELESS, faults::ALWAYS].concat());
            plan.extend(faults::FURTHER.sample(&mut *fleet.rng(), FURTHER));
        }
    }
    if fleet.setup.stores == Stores::Migrating {
        plan.extend(episodes::MIGRATION);
    }
    plan
}

/// Runs the episodes, each from a random time within `period`. Returns the first violation.
fn simulate(fleet: &Fleet, plan: &[Episode], period: Duration) -> Result<(), String> {
    fleet.world.has_load.set(true);
    fleet.run("the founding", episodes::found(fleet))?;
    let begin = |episode: &Episode| {
        let Episode { name, run } = *episode;
        let work = async move {
            fleet.pause(Duration::ZERO..period).await;
            fleet.world.note(format!("BEGIN {name}"));
            run(fleet).await;
            fleet.world.note(format!("END {name}"));
        };
        (name, work.boxed_local())
    };
    fleet.run_all(plan.iter().map(begin).collect())?;
    fleet.world.count("virtual seconds of episodes", fleet.world.now().as_secs() as usize);
    recovery::check(fleet)
}

/// Prints the violation, and the journal if this is the only seed.
fn run_with(setup: Setup) -> Outcome {
    let _log = log_if_requested();
    let fleet = Fleet::start(setup);
    let result = simulate(&fleet, &plan(&fleet), PERIOD);
    if is_only_seed() {
        println!("{setup:?}\n{}", fleet.world.journal());
    }
    if let Err(violation) = &result {
        println!("seed {}: {violation}", setup.seed);
    }
    Outcome { passed: result.is_ok(), counts: fleet.world.counts() }
}

fn run(seed: u64) -> Outcome {
    let named = |name: String| RULES.into_iter().find(|rule| format!("{rule:?}") == name).expect("ANNULUS_OMIT");
    run_with(Setup { omitted: std::env::var("ANNULUS_OMIT").ok().map(named), ..Setup::of(seed) })
}

fn log_if_requested() -> Option<DefaultGuard> {
    let targets: Targets = std::env::var("RUST_LOG").ok()?.parse().unwrap();
    let log = tracing_subscriber::fmt::layer().with_timer(VirtualTime::default()).with_test_writer();
    Some(tracing::subscriber::set_default(tracing_subscriber::registry().with(log).with(targets)))
}

#[test]
fn three_instances_keep_their_rows_through_overlapping_changes() {
    for seed in seeds(0..1) {
        let fleet = Fleet::start(Setup { instances: 3, has_old_rows: true, ..Setup::plain(seed) });
        let plan = episode_list![episodes::join, episodes::roll_onto_empty_volumes, faults::partition];
        if let Err(violation) = simulate(&fleet, plan, 5 * SECOND) {
            panic!("{}\n{violation}", fleet.world.journal());
        }
    }
}

#[cfg(feature = "slow")]
mod slow {
    use annulus_core::test_support::seeds::{repetitions, replayed};

    use super::*;
    use crate::{batch, replay};

    #[test]
    fn careless_fleets_keep_their_guarantees() {
        let totals = batch::check(0..repetitions(12, 200), run);
        for event in [
            "clean leaves",
            "leaves that timed out",
            "excused failures",
            "reads during a change",
            "overtaken joiners",
            "restored snapshots",
        ] {
            assert!(replayed().is_some() || totals.contains_key(event), "there were no {event}");
        }
    }

    #[test]
    fn a_seed_of_the_rows_replays_exactly() {
        replay::check(|seed| assert!(run(seed).passed));
    }

    /// Finds a seed that fails without the rule, and passes with it.
    fn check_need_for(rule: Rule) {
        let fails = |seed: &u64| !run_with(Setup { omitted: Some(rule), ..Setup::of(*seed) }).passed;
        let seed = (0..40).find(fails).expect("every seed has passed without the rule");
        assert!(run_with(Setup::of(seed)).passed, "seed {seed} fails with all rules too");
        println!("without {rule:?}, seed {seed} is the first to fail");
    }

    #[test]
    fn requests_need_both_layouts() {
        check_need_for(Rule::BothLayouts);
    }

    #[test]
    fn members_need_disk_ids() {
        check_need_for(Rule::DiskIds);
    }

    #[test]
    fn steps_need_consensus() {
        check_need_for(Rule::Consensus);
    }

    #[test]
    fn installations_need_pulls() {
        check_need_for(Rule::Pull);
    }

    #[test]
    fn removals_need_confirmations() {
        check_need_for(Rule::Confirm);
    }

    #[test]
    fn readiness_and_leaves_need_to_wait() {
        check_need_for(Rule::Wait);
    }
}
