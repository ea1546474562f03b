//! Formats a report for a terminal. Every string that may come from the network is escaped.

use std::collections::BTreeSet;
use std::fmt::{Display, Write as _};

use annulus::migration::GateState;
use annulus_core::wording::{list, percent};
use annulus_dskit::inspect::{Change, ConfigFile, GateReport, Movement, Report, Safety};

use crate::output::table::{Highlight, Table, paint};
use crate::output::{cell, date, escape, optional};

/// Maximum number of names in a list. The JSON output has all of them.
const MAX_NAMES: usize = 20;

pub(super) fn report(report: &Report) -> String {
    let mark = match report.verdict {
        Safety::Safe => Highlight::Normal,
        Safety::Unknown => Highlight::Warning,
        Safety::Unsafe => Highlight::Bad,
    };
    let mut out = paint((&format!("{}: {}", report.verdict, escape(&report.summary)), mark));
    let source = if report.inferred { " (inferred from the stores)" } else { "" };
    let _ = write!(out, "\n\nstage:     {}{source}\n", stage(report.stage, report.moving_to));
    if let Some(step) = report.step {
        let _ = writeln!(out, "next step: {step}");
    }
    if !report.processes.is_empty() {
        let fleet = || report.processes.iter().filter(|process| process.in_fleet);
        let reached = fleet().filter(|process| process.error.is_none()).count();
        let _ = writeln!(out, "processes: {reached} of {} read", fleet().count());
    }
    if !report.blame.is_empty() {
        let heading = if report.verdict == Safety::Unsafe { "to blame" } else { "to check" };
        let _ = writeln!(out, "{heading}:  {}", names(&report.blame));
    }
    if let Some(rollback) = &report.rollback {
        let _ = writeln!(out, "rollback:  {}: {}", rollback.verdict, escape(&rollback.reason));
    }

    if !report.rings.is_empty() {
        let mut table = Table::new(&["RING", "KEY", "STAGE", "INSTANCES"]);
        for ring in &report.rings {
            table.row([cell(&ring.name), cell(&ring.key), stage(ring.stage, ring.moving_to), optional(ring.instances)]);
        }
        let _ = write!(out, "\n{}", table.into_text());
    }
    let _ = write!(out, "\n{}", gates(&report.gates, report.rings.len()));

    let heading = match report.verdict {
        _ if report.remedy => "To fix this",
        Safety::Safe => "Next",
        // During an outage, the operator may have to roll back without every check.
        _ if report.rolling_back => "Not confirmed as safe",
        _ => return out,
    };
    out.extend(report.changes.iter().map(|one| change(one, heading)));
    out
}

fn stage(lowest: Option<impl Display>, highest: Option<impl Display>) -> String {
    match (lowest, highest) {
        (None, _) => "unknown".to_owned(),
        (Some(lowest), None) => lowest.to_string(),
        (Some(lowest), Some(highest)) => format!("between {lowest} and {highest}"),
    }
}

fn names(names: &[String]) -> String {
    escape(&list(names, MAX_NAMES))
}

/// Lists the gates that need attention by cause, and the others by name. Gates in the same state have one cause if
/// they give the same reason or blame the same processes.
fn gates(gates: &[GateReport], rings: usize) -> String {
    let mut causes: Vec<Vec<&GateReport>> = Vec::new();
    for gate in gates.iter().filter(|gate| !gate.messages.is_empty()) {
        let is_related = |other: &&GateReport| {
            state(other).0 == state(gate).0
                && (other.messages == gate.messages || (!gate.blame.is_empty() && other.blame == gate.blame))
        };
        match causes.iter_mut().find(|cause| cause.iter().any(is_related)) {
            Some(cause) => cause.push(gate),
            None => causes.push(vec![gate]),
        }
    }
    let mut out = String::new();
    for cause in &causes {
        let (state, mark) = state(cause[0]);
        let names = distinct(cause.iter().map(|gate| gate.name));
        let _ = writeln!(out, "{}", paint((&format!("{state}: {}", names.join(", ")), mark)));
        for message in distinct(cause.iter().flat_map(|gate| &gate.messages).map(String::as_str)) {
            let with_message = cause.iter().filter(|gate| gate.messages.iter().any(|own| own == message));
            let keys = distinct(with_message.filter_map(|gate| gate.ring.as_deref()));
            let scope = match keys.len() {
                0 => String::new(),
                2.. if keys.len() == rings => " (all rings)".to_owned(),
                _ => format!(" ({})", keys.join(", ")),
            };
            let _ = writeln!(out, "  {}{}", escape(message), escape(&scope));
        }
    }
    let mut open = distinct(gates.iter().map(|gate| gate.name));
    open.retain(|name| causes.iter().flatten().all(|gate| gate.name != *name));
    if !open.is_empty() {
        let _ = writeln!(out, "open: {}", open.join(", "));
    }
    out
}

const fn state(gate: &GateReport) -> (&'static str, Highlight) {
    match gate.state {
        _ if gate.overridden => ("overridden", Highlight::Warning),
        GateState::Open => ("warning", Highlight::Warning),
        GateState::Closed => ("closed", Highlight::Bad),
        _ => ("unknown", Highlight::Warning),
    }
}

/// Removes repeated items, and keeps the order.
fn distinct<'a>(items: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let mut seen = BTreeSet::new();
    items.filter(|item| seen.insert(*item)).collect()
}

fn change(change: &Change, heading: &str) -> String {
    let place = match change.file {
        ConfigFile::Runtime => "runtime file",
        ConfigFile::Static => "static configuration",
    };
    let mut out = format!("\n{heading}: {} ({place})\n\n", escape(change.purpose.trim_end_matches('.')));
    for line in change.yaml.lines() {
        let _ = writeln!(out, "    {}", escape(line));
    }
    for note in &change.notes {
        let _ = write!(out, "\nnote: {}", escape(note));
    }
    if change.notes.is_empty() { out } else { out + "\n" }
}

pub(super) fn movement(movement: &Movement) -> String {
    let share = |share: Option<f64>| optional(share.map(percent));
    let mut table = Table::new(&["KEY", "STATUS", "NEW OWNER", "NEW REPLICAS", "ADDED", "REMOVED"]);
    for ring in &movement.rings {
        let list = |ids: &[String]| if ids.is_empty() { "-".to_owned() } else { names(ids) };
        table.row([
            cell(&ring.key),
            cell(ring.status),
            share(ring.owner_changed),
            share(ring.replicas_changed),
            list(&ring.added),
            list(&ring.removed),
        ]);
    }
    format!(
        "\nShare of keys that moved since {} UTC:\n\n{}",
        date(movement.since.saturating_mul(1000)),
        table.into_text()
    )
}
