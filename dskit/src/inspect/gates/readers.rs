//! The gate `readers`, which checks that every role of the program was queried.
//!
//! An unwired process that only reads a ring appears in no store. Its absence shows only if its whole role is missing.

use std::collections::BTreeSet;

use crate::inspect::check::Check;
use crate::inspect::fleet::Fleet;
use crate::inspect::report::GateReport;
use crate::inspect::stage::Stage;
use annulus_core::migration::GateState::Unknown;
use annulus_core::migration::gate_table::READERS;
use annulus_core::plural::count;

pub(super) fn evaluate(fleet: &Fleet<'_>) -> Option<GateReport> {
    let mut check = Check::of_fleet(READERS);
    let old = fleet.old_store_name();
    let risk =
        format!("an unwired reader of a ring cannot be discovered, and loses the ring when writes to {old} stop");
    match missing_roles(fleet) {
        Some(roles) if fleet.has_reached(Stage::Flipped) => {
            check.fail(Unknown, format!("no {roles} was queried. Add their URLs, or use --override readers=REASON"));
        }
        Some(roles) => check.note(format!("no {roles} was queried. Migrate them too: the seal needs their URLs")),
        None if fleet.nodes.is_empty() || !fleet.has_reached(Stage::Dual) => return None,
        None => {
            let [distributors, queriers] = ["distributor", "querier"]
                .map(|role| count(fleet.nodes.iter().filter(|node| node.process.runs(role)).count(), role));
            check
                .note(format!("{distributors} and {queriers} were queried. Check that none is missing, nor any ruler"));
        }
    }
    check.note(risk);
    Some(check.finish("the readers whose URLs are known were queried"))
}

/// Appends the roles that were not queried to the sentence of a verdict.
pub(in crate::inspect) fn with_missing_roles(fleet: &Fleet<'_>, summary: String) -> String {
    match missing_roles(fleet) {
        Some(roles) => format!("{summary} No {roles} was queried."),
        None => summary,
    }
}

/// Lists the required roles that no queried process runs, as in `distributor or querier`.
fn missing_roles(fleet: &Fleet<'_>) -> Option<String> {
    let mut roles: BTreeSet<_> = fleet.nodes.iter().flat_map(|node| &node.process.required_roles).copied().collect();
    roles.retain(|role| !fleet.nodes.iter().any(|node| node.process.runs(role)));
    (!roles.is_empty()).then(|| Vec::from_iter(roles).join(" or "))
}
