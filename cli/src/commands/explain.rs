//! `annulus explain`: prints the meaning and remedy of a problem code, alert or gate, without contacting a node.

use std::process::ExitCode;

use annulus::http::types::{Explanation, Explanations};
use anyhow::anyhow;
use clap::Args;

use crate::output::table::Table;
use crate::output::{Format, columns};

/// Maximum width of a paragraph, in characters.
const MAX_WIDTH: usize = 100;

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  annulus explain\n  annulus explain store_lost\n  annulus explain AnnulusNodeDown")]
pub(crate) struct Explain {
    /// A code that `annulus problems` prints, or the name of a notice, an alert or a gate. Omit it to list them all.
    code: Option<String>,
}

impl Explain {
    pub(crate) fn run(&self, output: Format) -> anyhow::Result<ExitCode> {
        if let Some(code) = &self.code {
            let found = Explanation::find(code).map_err(|error| match error.similar.is_empty() {
                true => anyhow!("{error}; `annulus explain` lists them, but not the codes that an application adds"),
                false => anyhow!(error),
            })?;
            output.print(&found, || text(&found))?;
        } else {
            let all = Explanation::all();
            output.print(&all, || list(&all))?;
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn list(all: &Explanations) -> String {
    let table = |head: &str, entries: &[Explanation]| {
        let mut table = Table::new(&[head, "MEANING"]);
        for entry in entries {
            table.row([entry.code.clone(), entry.summary().to_owned()]);
        }
        table.into_text()
    };
    let problems = table("CODE", &all.problems);
    let notices = table("NOTICE", &all.notices);
    let alerts = table("ALERT", &all.alerts);
    let gates = table("GATE", &all.gates);
    format!(
        "{problems}\n{notices}\n{alerts}\n{gates}\nFor the remedy, run `annulus explain` with one of these names.\n"
    )
}

fn text(entry: &Explanation) -> String {
    let mut text = format!("{}\n\n", entry.explanation);
    if let Some(condition) = &entry.not_ready {
        text.extend(["Makes the node not ready: ", condition, ".\n\n"]);
    }
    match &entry.alert {
        Some(alert) => text.extend(["Remedy: ", &entry.remedy, "\n\nRunbook: `annulus explain ", alert, "`"]),
        None => text.push_str(&entry.remedy),
    }
    format!("{}\n\n{}", entry.code, layout(&text, columns().map_or(MAX_WIDTH, |columns| columns.min(MAX_WIDTH))))
}

/// Wraps paragraphs at `width`. Indents examples without wrapping them, so that they can be pasted.
fn layout(text: &str, width: usize) -> String {
    let mut out = String::new();
    let mut in_example = false;
    for line in text.lines() {
        if line == "```" {
            in_example = !in_example;
            continue;
        }
        if in_example && !line.is_empty() {
            out.extend(["    ", line]);
        } else {
            let mut column = 0;
            for word in line.split_whitespace() {
                let length = word.chars().count();
                if column > 0 && column + 1 + length > width {
                    out.push('\n');
                    column = 0;
                } else if column > 0 {
                    out.push(' ');
                    column += 1;
                }
                out.push_str(word);
                column += length;
            }
        }
        out.push('\n');
    }
    out
}
