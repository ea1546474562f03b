//! Ordinary operation: a healthy fleet is migrated and deployed while its clients keep changing values.
//!
//! A seed draws a [`plan`] of steps that any team takes. Nothing fails, and no step may need `resolve`, `--skip` or an
//! override. The [`clients`] make plain changes through any node, and never wait for the operator.
//!
//! The [`ledger`] knows only requests and responses. Changes to one key never overlap, so each entry has exactly one
//! right value. The [`checks`] require that value from every node, every store in use and every export. They have no
//! exemptions, and must not get any.
//!
//! [`scaling`] runs the same clients on a fleet that changes its size, its names and its volumes.
//!
//! `ANNULUS_SEED` and `ANNULUS_KEY` work as in the test of the whole product.

mod checks;
mod clients;
mod ledger;
mod plan;
mod regressions;
mod requests;
mod scaling;
mod team;

use self::plan::{Plan, Scale};
use self::team::Team;
use crate::batch::{self, Outcome};

fn run(seed: u64, scale: Scale) -> Outcome {
    let plan = Plan::draw(seed, scale);
    let mut team = Team::start(plan.setup, plan.text_length);
    team.start_clients(plan.clients);
    let result = team.take(&plan.steps).and_then(|()| team.settle_and_check());
    Outcome::report(&team.world, &result)
}

#[test]
fn a_fleet_with_few_keys_keeps_the_last_change_to_each_entry() {
    batch::check(0..6, |seed| run(seed, Scale::Small));
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn a_fleet_with_many_keys_keeps_the_last_change_to_each_entry() {
        batch::check(0..6, |seed| run(seed, Scale::Large));
    }

    /// In this seed, the canary needs minutes to copy 3,200 keys to the old store after its flip.
    #[test]
    fn a_canary_is_not_rolled_back_while_it_copies_the_values() {
        assert!(run(9, Scale::Large).passed);
    }

    #[test]
    fn a_seed_of_ordinary_operation_replays_exactly() {
        crate::replay::check(|seed| assert!(run(seed, Scale::Small).passed));
    }
}
