//! Formats a report for a terminal. Every string that may come from the network is escaped.

use std::fmt::{Display, Write as _};

use annulus::migration::GateState;
use annulus_core::inspect::{Change, ConfigFile, GateReport, Movement, Report, Safety};
use annulus_core::wording::{list, percent};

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
        let reached = report.processes.iter().filter(|process| process.error.is_none()).count();
        let _ = writeln!(out, "processes: {reached} of {} read", report.processes.len());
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
    let _ = write!(out, "\n{}", gates(&report.gates));

    if report.verdict == Safety::Safe || report.remedy {
        out.extend(report.changes.iter().map(|one| change(one, if report.remedy { "To fix this" } else { "Next" })));
    }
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

/// Lists the gates that need attention with their reasons, and the others by name.
fn gates(gates: &[GateReport]) -> String {
    let is_quiet = |gate: &GateReport| gate.state == GateState::Open && gate.warning.is_none() && !gate.overridden;
    let (mut out, mut open) = (String::new(), Vec::new());
    for gate in gates {
        let name = gate.name.to_string();
        if is_quiet(gate) {
            if !open.contains(&name) && gates.iter().filter(|other| other.name == gate.name).all(is_quiet) {
                open.push(name);
            }
            continue;
        }
        let (state, mark, reason) = match (gate.state, &gate.warning) {
            _ if gate.overridden => ("overridden".to_owned(), Highlight::Warning, &gate.reason),
            (GateState::Open, Some(warning)) => ("warning".to_owned(), Highlight::Warning, warning),
            (GateState::Closed, _) => ("closed".to_owned(), Highlight::Bad, &gate.reason),
            _ => ("unknown".to_owned(), Highlight::Warning, &gate.reason),
        };
        let ring = gate.ring.as_ref().map(|ring| format!(" ({})", escape(ring))).unwrap_or_default();
        let _ = writeln!(out, "{}\n  {}", paint((&format!("{state}: {name}{ring}"), mark)), escape(reason));
    }
    if !open.is_empty() {
        let _ = writeln!(out, "open: {}", open.join(", "));
    }
    out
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
