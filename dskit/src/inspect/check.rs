//! The tools with which each gate collects its faults, and the gates' rows in the table of all gates.

use std::collections::{BTreeMap, BTreeSet};

use super::fleet::RingView;
use super::report::GateReport;
use annulus_core::migration::gate_table::{GATES, Transition};
use annulus_core::migration::{GateState, summarize_names};
use annulus_core::wording::list_with;

/// The rounds that replace a verified label.
pub(super) const RELABEL: &str =
    "restart your processes three times: with verification disabled, with a new label, and with verification";

/// Maximum number of groups of processes that a gate describes.
pub(super) const MAX_GROUPS: usize = 4;

/// Returns the position of a gate in the table, which is also its order in a report.
pub(super) fn position(gate: &GateReport) -> Option<usize> {
    GATES.iter().position(|rule| rule.is_of_inspect() && rule.name == gate.name)
}

/// Returns whether `transition` waits for a gate.
pub(super) fn guards(gate: &GateReport, transition: Transition) -> bool {
    position(gate).is_none_or(|row| GATES[row].blocks.contains(&transition))
}

/// Collects the faults that one gate finds.
pub(super) struct Check<'a> {
    name: &'static str,
    ring: Option<&'a str>,
    closed: Faults<'a>,
    unknown: Faults<'a>,
    warnings: Vec<String>,
}

#[derive(Default)]
struct Faults<'a> {
    reasons: Vec<String>,
    blame: BTreeSet<&'a str>,
}

impl<'a> Check<'a> {
    pub(super) fn of_fleet(name: &'static str) -> Self {
        Self { name, ring: None, closed: Faults::default(), unknown: Faults::default(), warnings: Vec::new() }
    }

    pub(super) fn of_ring(name: &'static str, ring: &RingView<'a>) -> Self {
        Self { ring: Some(ring.key), ..Self::of_fleet(name) }
    }

    /// Records a fault that no instance is to blame for.
    pub(super) fn fail(&mut self, state: GateState, reason: String) {
        self.faults(state).reasons.push(reason);
    }

    /// Records a fault of `names`, if there are any. `describe` receives their number and a list of the first few.
    pub(super) fn blame(
        &mut self,
        state: GateState,
        names: impl IntoIterator<Item = &'a str>,
        describe: impl FnOnce(usize, String) -> String,
    ) {
        let names: Vec<_> = names.into_iter().collect();
        if let Some((count, list)) = summarize_names(names.iter().copied()) {
            self.fail(state, describe(count, list));
            self.faults(state).blame.extend(names);
        }
    }

    /// Closes the gate because processes differ in their label, and lists each label with its processes. Blames those
    /// without the most common label, and none in a tie.
    pub(super) fn blame_labels(&mut self, fault: &str, labels: &BTreeMap<&str, Vec<&'a str>>) {
        self.fail(GateState::Closed, format!("{fault}: {}", list_labels(labels)));
        if let Some(common) = most_common(labels) {
            self.closed.blame.extend(labels.iter().filter(|(label, _)| *label != common).flat_map(|(_, names)| names));
        }
    }

    /// Records a condition of `names` that does not block, if there are any.
    pub(super) fn warn<'n>(
        &mut self,
        names: impl IntoIterator<Item = &'n str>,
        describe: impl FnOnce(usize, String) -> String,
    ) {
        self.warnings.extend(summarize_names(names.into_iter()).map(|(count, list)| describe(count, list)));
    }

    /// Records a condition that does not block.
    pub(super) fn note(&mut self, warning: String) {
        self.warnings.push(warning);
    }

    /// Returns the gate, with `open_reason` as its reason if no fault was recorded.
    pub(super) fn finish(self, open_reason: impl Into<String>) -> GateReport {
        let (state, blame) = match (self.closed.reasons.is_empty(), self.unknown.reasons.is_empty()) {
            (false, _) => (GateState::Closed, self.closed.blame),
            (true, false) => (GateState::Unknown, self.unknown.blame),
            (true, true) => (GateState::Open, BTreeSet::new()),
        };
        let reasons = [self.closed.reasons, self.unknown.reasons].concat();
        GateReport {
            name: self.name,
            ring: self.ring.map(str::to_owned),
            state,
            reason: if reasons.is_empty() { open_reason.into() } else { reasons.join("; ") },
            blame: blame.into_iter().map(str::to_owned).collect(),
            warning: (!self.warnings.is_empty()).then(|| self.warnings.join("; ")),
            overridden: false,
            messages: [reasons, self.warnings].concat(),
        }
    }

    fn faults(&mut self, state: GateState) -> &mut Faults<'a> {
        if state == GateState::Closed { &mut self.closed } else { &mut self.unknown }
    }
}

/// Groups names by a value.
pub(super) fn group<'a, T: Ord>(values: impl Iterator<Item = (T, &'a str)>) -> BTreeMap<T, Vec<&'a str>> {
    let mut groups = BTreeMap::<T, Vec<&str>>::new();
    for (value, name) in values {
        groups.entry(value).or_default().push(name);
    }
    groups
}

/// Returns the names whose value differs from the most common one. If several values are the most common, returns all
/// names.
pub(super) fn minority<'a, T: Ord>(values: impl Iterator<Item = (T, &'a str)>) -> Vec<&'a str> {
    let groups = group(values);
    let common = most_common(&groups);
    groups.iter().filter(|(value, _)| Some(*value) != common).flat_map(|(_, names)| names).copied().collect()
}

/// Returns the value with the most names, or `None` in a tie.
pub(super) fn most_common<'g, T>(groups: &'g BTreeMap<T, Vec<&str>>) -> Option<&'g T> {
    let most = groups.values().map(Vec::len).max()?;
    let mut values = groups.iter().filter(|(_, names)| names.len() == most).map(|(value, _)| value);
    values.next().filter(|_| values.next().is_none())
}

/// Lists the first few names in alphabetical order.
pub(super) fn list_names<'n>(names: impl IntoIterator<Item = &'n str>) -> String {
    summarize_names(names.into_iter()).map(|(_, list)| list).unwrap_or_default()
}

/// Lists each label with its processes.
pub(super) fn list_labels(labels: &BTreeMap<&str, Vec<&str>>) -> String {
    let groups = labels.iter().map(|(label, names)| format!("{label:?} on {}", list_names(names.iter().copied())));
    list_with(" and ", groups, MAX_GROUPS)
}
