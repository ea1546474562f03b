//! A running instance that reaches the store is not skipped or removed by a node that does too, from one heartbeat
//! timeout after the last fault.
//!
//! The time counts from when any fault last began or ended, so a lasting fault of other nodes is no excuse. The clocks
//! of the two nodes must be right. With two stores, the instance must reach its own primary and the observer's.

use annulus::Operation;

use super::Moment;
use crate::ring::findings::{Findings, Violation};

pub(super) const NOT_SKIPPED: &str = "a running instance is not skipped or removed";

pub(super) fn check(moment: &Moment<'_>, findings: &mut Findings) {
    let Moment { setup, truth, .. } = *moment;
    if truth.unchanged_for() < setup.timeout {
        return;
    }
    let sound = Vec::from_iter(moment.views.iter().filter(|view| {
        truth.machines[view.number].clock_ahead == 0 && truth.reaches(view.number, moment.process(view).primary)
    }));
    for view in &sound {
        let store = moment.process(view).primary;
        for other in sound.iter().filter(|other| other.number < setup.instances) {
            let instance = other.number;
            if !truth.reaches(instance, store) {
                continue;
            }
            let entry = view.entry(instance);
            let has_address = entry.is_some_and(|entry| *entry.addr == *moment.process(other).address);
            findings.check(NOT_SKIPPED, has_address && view.uses(instance, Operation::Write), || {
                let kind = match entry {
                    None => "missing",
                    Some(_) if has_address => "skipped",
                    Some(_) => "at an old address",
                };
                let state = entry.map(|entry| entry.state);
                Violation::new(kind, format!("node-{} does not use node-{instance}, state {state:?}", view.number))
            });
        }
    }
}
