//! The ring's own answer, who is alive, over a long history of faults that recur and overlap.
//!
//! A seed draws a [`setup`], with the ring in gossip, in a central store or in both, and a [`plan`] of faults and calm
//! stretches. The [`fleet`] carries it out on complete nodes, and records the [`truth`]: which processes run, which
//! links work, and what the clocks show.
//!
//! Every second, the [`checks`] compare each node's [`view`] with the truth. Each check is one guarantee, with a
//! precondition and a deadline that follow from the truth. They have no exemptions, and must not get any.
//!
//! A run reports the first violation of each kind. If `ANNULUS_SEED` selects one seed, it also prints the history.

mod checks;
mod findings;
mod fleet;
mod plan;
mod setup;
mod truth;
mod view;

use self::checks::{Checks, Moment};
use self::findings::Findings;
use self::fleet::Fleet;
use self::plan::{Action, Plan};
use self::setup::Setup;
use crate::batch::{self, Outcome};

/// A time or a duration. The history advances in steps of one second.
type Seconds = i64;

fn run(seed: u64) -> Outcome {
    let setup = Setup::of(seed);
    let plan = Plan::draw(setup);
    let mut fleet = Fleet::start(setup);
    let mut checks = Checks::default();
    let mut findings = Findings::default();
    for second in 0..plan.end {
        let known = fleet.truth.events.len();
        plan.at(second).iter().for_each(|action| fleet.apply(action));
        fleet.pass_second();

        let verdicts = &fleet.take_verdicts();
        let truth = &fleet.truth;
        let moment = Moment { setup, truth, new_events: &truth.events[known..], views: &fleet.views(), verdicts };
        findings.now = truth.now;
        checks.run(&moment, &mut findings);
    }
    findings.report(&fleet.truth)
}

#[test]
fn the_ring_knows_who_is_alive() {
    let totals = batch::check(0..60, run);

    // Fewer seeds need not meet every fault and every precondition.
    if totals[findings::SEEDS] >= 50 {
        let faults = Action::NAMES.iter().map(|name| findings::fault_counter(name));
        let checks = checks::ALL.iter().map(|check| findings::check_counter(check));
        let missing = Vec::from_iter(faults.chain(checks).filter(|counter| !totals.contains_key(counter)));
        assert!(missing.is_empty(), "no seed had these: {missing:?}");
    }
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn single_failed_requests_in_a_quiet_ring_do_not_delay_a_death() {
        assert!(run(413).passed && run(445).passed);
    }

    #[test]
    fn a_seed_of_the_ring_replays_exactly() {
        crate::replay::check(|seed| assert!(run(seed).passed));
    }
}
