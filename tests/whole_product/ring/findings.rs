//! Counts the checks of a run, and keeps the first violation of each kind.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use super::Seconds;
use super::truth::{Change, Truth};
use crate::batch::{Outcome, is_only_seed};

/// The counter to which each seed adds one.
pub(super) const SEEDS: &str = "seeds";

pub(super) fn fault_counter(fault: &str) -> String {
    format!("fault: {fault}")
}

pub(super) fn check_counter(check: &str) -> String {
    format!("checked: {check}")
}

/// The way in which a guarantee was broken.
pub(super) struct Violation {
    /// Separates violations of one guarantee that probably have different causes.
    kind: String,
    details: String,
}

impl Violation {
    pub(super) fn new(kind: impl Into<String>, details: String) -> Self {
        Self { kind: kind.into(), details }
    }
}

struct Finding {
    first: Seconds,
    last: Seconds,
    details: String,
}

#[derive(Default)]
pub(super) struct Findings {
    pub(super) now: Seconds,
    applied: BTreeMap<&'static str, usize>,
    violations: BTreeMap<String, Finding>,
}

impl Findings {
    /// Records a check whose precondition is met and whose deadline has passed.
    pub(super) fn check(&mut self, guarantee: &'static str, holds: bool, violation: impl FnOnce() -> Violation) {
        *self.applied.entry(guarantee).or_default() += 1;
        if !holds {
            let Violation { kind, details } = violation();
            let finding = Finding { first: self.now, last: self.now, details };
            self.violations.entry(format!("{guarantee} ({kind})")).or_insert(finding).last = self.now;
        }
    }

    /// Prints the violations, and the history if the seed is the only one that runs.
    pub(super) fn report(self, truth: &Truth) -> Outcome {
        let setup = truth.setup;
        let mut text = String::new();
        if is_only_seed() {
            writeln!(text, "{setup:?}").unwrap();
            truth.events.iter().for_each(|event| writeln!(text, "{:>5} s  {:?}", event.at, event.change).unwrap());
        }
        for (name, Finding { first, last, details }) in &self.violations {
            writeln!(text, "seed {}, first at {first} s, last at {last} s: VIOLATED {name}: {details}", setup.seed)
                .unwrap();
        }
        print!("{text}");

        let mut counts = BTreeMap::from([(SEEDS.to_owned(), 1), ("virtual seconds".to_owned(), truth.now as usize)]);
        counts.extend(self.applied.iter().map(|(check, count)| (check_counter(check), *count)));
        counts.extend(self.violations.keys().map(|name| (format!("VIOLATED {name}"), 1)));
        for event in &truth.events {
            if let Change::Applied(action) = &event.change
                && let Some(name) = action.name()
            {
                *counts.entry(fault_counter(name)).or_default() += 1;
            }
        }
        Outcome { passed: self.violations.is_empty(), counts }
    }
}
