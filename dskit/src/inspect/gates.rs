//! The conditions for the next step.
//!
//! A gate that a node also evaluates for itself has the same name here, and the same message where that applies.

mod islands;
mod leftovers;
mod members;
mod merge;
mod mirroring;
mod processes;
mod readers;
pub(super) mod stages;
mod stores;

pub(super) use self::leftovers::unused_blocks;
pub(super) use self::members::remedy_for_unqueried;
pub(super) use self::merge::{by_seed_list, has_merged};
pub(super) use self::mirroring::next_scrape;
pub(super) use self::readers::with_missing_roles;
use super::fleet::Fleet;
use super::report::GateReport;

/// Evaluates every gate that applies, except for `label` and `stage`.
pub(super) fn evaluate(fleet: &Fleet<'_>) -> Vec<GateReport> {
    let mut gates = processes::evaluate(fleet);
    gates.extend(fleet.rings.iter().filter_map(mirroring::evaluate));
    gates.extend(stores::evaluate(fleet));
    gates.extend(members::evaluate(fleet));
    gates.extend(merge::evaluate(fleet));
    gates.extend(islands::evaluate(fleet));
    gates.extend(readers::evaluate(fleet));
    gates.extend(leftovers::evaluate(fleet));
    gates
}
