//! `annulus migrate log`: the decisions of a guided migration. A step consists of several decisions. Text output has
//! one row per step, with its start time, leaders and outcome. JSON output has the individual decisions.

use std::collections::BTreeSet;
use std::process::ExitCode;

use annulus::http::types::GuideLog;
use annulus::migration::{Epoch, Stage, Step};

use super::next_steps::with_next_steps;
use crate::client::{ApiResponse, Client};
use crate::output::{Format, columns, date, escape, whole_seconds};

/// Minimum width of the outcome column. On a narrower terminal, the outcome goes on its own line.
const MIN_OUTCOME_WIDTH: usize = 30;

/// Prints the decision log.
pub(crate) async fn run(client: &Client, verify: bool, output: Format) -> anyhow::Result<ExitCode> {
    let log: ApiResponse<GuideLog> = client.get("/api/v1/migration/log").await?;
    output.print(&with_next_steps(client, &log, output).await, || text(&log, columns()))?;
    Ok(if verify && !log.breaks.is_empty() { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

fn text(log: &GuideLog, width: Option<usize>) -> String {
    let rows = rows(&log.epochs);
    let mut text = if rows.is_empty() { "no decisions yet\n".to_owned() } else { table(&rows, width) };
    for one in &log.breaks {
        let at = log.epochs.iter().find(|epoch| epoch.id() == one.at);
        let which = at.map_or(String::new(), |epoch| format!(" at {} by {}", date(epoch.unix_ms), epoch.issuer));
        text += &format!("\ninconsistent decision{}: {}\n", escape(&which), escape(&one.reason));
    }
    text
}

/// Time, leaders, step and outcome.
type Row = [String; 4];

/// One attempt to move to the next stage, starting with its `Prepare` decision.
struct Attempt<'a> {
    began: &'a Epoch,
    next: Stage,
    /// The nodes that led the attempt, in order.
    leaders: Vec<&'a str>,
    /// The canaries, if any.
    first: Option<&'a BTreeSet<String>>,
    /// Whether the attempt was rolled back.
    returns: bool,
}

impl<'a> Attempt<'a> {
    fn new(began: &'a Epoch, next: Stage) -> Self {
        Self { began, next, leaders: vec![began.issuer.as_str()], first: None, returns: false }
    }

    fn record(&mut self, epoch: &'a Epoch) {
        if self.leaders.last() != Some(&epoch.issuer.as_str()) {
            self.leaders.push(&epoch.issuer);
        }
    }

    fn row(&self, became: &str, reason: &str) -> Row {
        let first = self.first.map(|first| first.iter().cloned().collect::<Vec<_>>().join(", "));
        let mut outcome = became.to_owned();
        outcome += &first.map_or(String::new(), |first| format!(", {first} first"));
        for (gate, why) in &self.began.overrides {
            outcome += &format!(", gate {gate} overridden ({why})");
        }
        if !reason.is_empty() {
            outcome += &format!(": {reason}");
        }
        let what = format!("{} → {}", self.began.stage, self.next);
        [date(self.began.unix_ms), escape(&self.leaders.join(", ")), what, escape(&outcome)]
    }

    /// Returns the row of a finished attempt. `epoch` is the `Rest` decision that ended it.
    fn final_row(&self, epoch: &Epoch) -> Row {
        let took = u64::try_from(epoch.unix_ms.saturating_sub(self.began.unix_ms)).unwrap_or_default();
        let called_off = if epoch.is_released() { ", migration aborted" } else { "" };
        match (epoch.stage == self.next, self.returns) {
            (true, _) => self.row(&format!("done in {}{called_off}", whole_seconds(took)), &epoch.reason),
            (false, true) => self.row("ROLLED BACK", &epoch.reason),
            (false, false) => self.row("NOT DONE", &epoch.reason),
        }
    }
}

/// Returns one row per step, oldest first.
fn rows(epochs: &[Epoch]) -> Vec<Row> {
    let mut rows = Vec::new();
    let mut running = None::<Attempt<'_>>;
    for epoch in epochs {
        if let Some(attempt) = &mut running {
            attempt.record(epoch);
        }
        match &epoch.step {
            Step::Prepare { next } => {
                // An attempt is still running here only if two nodes led at the same time.
                rows.extend(running.take().map(|attempt| attempt.row("superseded by another decision", "")));
                running = Some(Attempt::new(epoch, *next));
            }
            Step::Commit { next, only } => {
                // The log keeps only the latest decisions, so this attempt's `Prepare` may have been dropped.
                let attempt = running.get_or_insert_with(|| Attempt::new(epoch, *next));
                attempt.first = only.as_ref().or(attempt.first);
            }
            Step::Return => {
                if let Some(attempt) = &mut running {
                    attempt.returns = true;
                }
            }
            Step::Rest => match running.take() {
                Some(attempt) => rows.push(attempt.final_row(epoch)),
                None if epoch.is_released() => {
                    let what = format!("at {}", epoch.stage);
                    let reason = if epoch.reason.is_empty() { String::new() } else { format!(": {}", epoch.reason) };
                    let outcome = format!("migration aborted{reason}");
                    rows.push([date(epoch.unix_ms), escape(&epoch.issuer), what, escape(&outcome)]);
                }
                // This decision only records an operator's new order. Later decisions show its outcome, so it gets no
                // row.
                None => {}
            },
        }
    }
    if let (Some(attempt), Some(latest)) = (running, epochs.last()) {
        let does = match &latest.step {
            Step::Prepare { .. } => "checking gates",
            Step::Commit { only: Some(_), .. } => "in progress",
            Step::Commit { only: None, .. } | Step::Rest => "switching all nodes",
            Step::Return => "rolling back",
        };
        rows.push(attempt.row(does, &latest.reason));
    }
    rows
}

const HEADER: [&str; 4] = ["TIME (UTC)", "LEADER", "STEP", "OUTCOME"];

/// Formats the rows as a table, wrapping the outcome column to the terminal's width.
fn table(rows: &[Row], width: Option<usize>) -> String {
    let length = |text: &str| text.chars().count();
    let widest = |column: usize| {
        let cells = rows.iter().map(|row| length(&row[column]));
        cells.chain([length(HEADER[column])]).max().unwrap_or_default()
    };
    let widths = [widest(0), widest(1), widest(2)];
    let before = widths.iter().sum::<usize>() + 2 * widths.len();
    let padded = |cells: [&str; 3]| {
        let cells = cells.iter().zip(widths);
        cells.map(|(cell, width)| format!("{cell}{}", " ".repeat(width - length(cell) + 2))).collect::<String>()
    };
    if width.is_some_and(|width| width < before + MIN_OUTCOME_WIDTH) {
        let width = width.unwrap_or_default();
        let rows = rows.iter().map(|[time, who, what, outcome]| {
            format!("{time}  {who}\n  {what}\n    {}\n", wrap(outcome, width.saturating_sub(4), 4))
        });
        return rows.collect();
    }
    let room = width.map_or(usize::MAX, |width| width - before);
    let mut text = format!("{}{}\n", padded([HEADER[0], HEADER[1], HEADER[2]]), HEADER[3]);
    for [time, who, what, outcome] in rows {
        text += &format!("{}{}\n", padded([time, who, what]), wrap(outcome, room, before));
    }
    text
}

/// Wraps `text` between words at `width` characters, and indents continuation lines by `indent` spaces.
fn wrap(text: &str, width: usize, indent: usize) -> String {
    let mut folded = String::new();
    let mut used = 0;
    for word in text.split(' ') {
        let length = word.chars().count();
        if used > 0 && used + 1 + length > width {
            folded += &format!("\n{}", " ".repeat(indent));
            used = 0;
        } else if used > 0 {
            folded.push(' ');
            used += 1;
        }
        folded += word;
        used += length;
    }
    folded
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::collections::BTreeMap;

    use annulus::config::StoreName;

    use super::*;

    /// Returns a decision made `seconds` after 02:30.
    fn epoch(seconds: i64, issuer: &str, stage: Stage, step: Step, goal: Stage, reason: &str) -> Epoch {
        Epoch {
            number: 1,
            previous: String::new(),
            from: StoreName::CONSUL,
            to: StoreName::MEMBERLIST,
            stage,
            step,
            goal,
            canary: None,
            soak_ms: 0,
            overrides: BTreeMap::new(),
            issuer: issuer.to_owned(),
            reason: reason.to_owned(),
            unix_ms: (1_801_362_600 + seconds) * 1000,
            releases: false,
        }
    }

    /// A flip that is rolled back because a node does not respond, then a flip that a second leader completes.
    fn story() -> Vec<Epoch> {
        use Stage::{Flipped, Shadow};
        let commit = |only: Option<&str>| Step::Commit {
            next: Flipped,
            only: only.map(|node| BTreeSet::from([node.to_owned()])),
        };
        let move_it = "the Consul move";
        let waited = "given up, as it waited for: node-3 has not answered";
        vec![
            epoch(0, "node-1", Shadow, Step::Rest, Flipped, move_it),
            epoch(1, "node-1", Shadow, Step::Prepare { next: Flipped }, Flipped, move_it),
            epoch(2, "node-1", Shadow, commit(None), Flipped, move_it),
            epoch(63, "node-1", Shadow, Step::Return, Shadow, waited),
            epoch(64, "node-1", Shadow, Step::Rest, Shadow, waited),
            epoch(100, "node-1", Shadow, Step::Rest, Flipped, move_it),
            epoch(101, "node-1", Shadow, Step::Prepare { next: Flipped }, Flipped, move_it),
            epoch(102, "node-1", Shadow, commit(Some("node-2")), Flipped, move_it),
            epoch(133, "node-2", Shadow, commit(None), Flipped, move_it),
            epoch(134, "node-2", Flipped, Step::Rest, Flipped, move_it),
        ]
    }

    #[test]
    fn each_step_is_a_row_with_its_leader_and_outcome() {
        let log = GuideLog { epochs: story(), breaks: Vec::new() };
        let expected = "\
TIME (UTC)           LEADER          STEP              OUTCOME
2027-01-31 02:30:01  node-1          shadow → flipped  ROLLED BACK: given up, as it waited for: node-3 has not answered
2027-01-31 02:31:41  node-1, node-2  shadow → flipped  done in 33s, node-2 first: the Consul move
";
        assert_eq!(text(&log, None), expected);
        assert_eq!(text(&log, Some(200)), expected);
        assert_eq!(text(&GuideLog { epochs: Vec::new(), breaks: Vec::new() }, None), "no decisions yet\n");
    }

    #[test]
    fn in_progress_and_aborted_steps_are_listed() {
        let under_way = rows(&story()[..9]);
        assert_eq!(under_way.last().unwrap()[3], "switching all nodes, node-2 first: the Consul move");
        // The start of the attempt was truncated.
        assert_eq!(rows(&story()[8..]).len(), 1);
        let off = Epoch { releases: true, ..epoch(0, "a", Stage::Wired, Step::Rest, Stage::Wired, "not now") };
        assert_eq!(rows(&[off])[0][2..], ["at wired".to_owned(), "migration aborted: not now".to_owned()]);
    }

    #[test]
    fn no_line_is_longer_than_the_terminal_is_wide() {
        let log = GuideLog { epochs: story(), breaks: Vec::new() };
        for width in [40, 60, 80, 90, 100, 120] {
            let text = text(&log, Some(width));
            assert!(text.lines().all(|line| line.chars().count() <= width), "{width}:\n{text}");
            let words = |text: &str| text.split_whitespace().map(str::to_owned).collect::<BTreeSet<_>>();
            assert!(words(&text).contains("answered") && words(&text).contains("move"), "{text}");
        }
    }
}
