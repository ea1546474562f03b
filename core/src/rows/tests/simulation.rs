//! Runs the real procedures on fake disks and a fake network, in virtual time.
//!
//! Any message and any call of a store can stall, so this reaches orders of events that whole nodes seldom do.

mod history;
mod logged;
mod store;
mod world;

use self::history::run;
use crate::rows::Rule;
use crate::test_support::seeds::{repetitions, seeds};

#[test]
fn reads_return_every_acknowledged_row_and_all_copies_return() {
    for seed in seeds(0..repetitions(10, 2000)) {
        if let Err(violation) = run(seed, None) {
            panic!("seed {seed}: {violation}");
        }
    }
}

mod slow {
    use super::*;

    #[test]
    fn leaving_out_any_rule_breaks_a_guarantee() {
        for rule in [Rule::BothLayouts, Rule::DiskIds, Rule::Consensus, Rule::Pull, Rule::Confirm, Rule::Wait] {
            let failure = (0..300).find_map(|seed| Some(format!("seed {seed}: {}", run(seed, Some(rule)).err()?)));
            println!("without {rule:?}, {}", failure.unwrap_or_else(|| panic!("nothing fails without {rule:?}")));
        }
    }
}
