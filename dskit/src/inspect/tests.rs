//! Inspects a model of a dskit fleet in virtual time.

#![allow(clippy::unwrap_used)]

mod advice;
mod clusters;
mod convergence;
mod coverage;
mod discovery;
mod evidence;
mod faults;
mod layouts;
mod leftovers;
mod model;
mod neighbours;
mod ownership;
mod properties;
mod rollback;
mod steps;

use super::{Report, Stage};
use annulus_core::migration::GateState;

const STAGES: [Stage; 6] = [Stage::Solo, Stage::Wired, Stage::Dual, Stage::Flipped, Stage::Sealed, Stage::Finished];

/// Returns the names of the gates in this state, without duplicates.
fn gates(report: &Report, state: GateState) -> Vec<&str> {
    let mut names: Vec<_> = report.gates.iter().filter(|gate| gate.state == state).map(|gate| gate.name).collect();
    names.dedup();
    names
}

/// Returns the warnings of the gates with this name.
fn warnings(report: &Report, name: &str) -> String {
    report.gates.iter().filter(|gate| gate.name == name).filter_map(|gate| gate.warning.as_deref()).collect()
}

/// Returns the reasons of all blocking gates.
fn reasons(report: &Report) -> String {
    let blocking = report.gates.iter().filter(|gate| gate.blocks());
    blocking.map(|gate| format!("{}: {}\n", gate.name, gate.reason)).collect::<Vec<_>>().concat()
}
