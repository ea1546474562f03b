//! `annulus problems`.

use std::collections::BTreeSet;
use std::process::ExitCode;

use annulus::Severity;
use annulus::http::types::{Problem, Problems};

use crate::client::{ApiResponse, NodeArgs};
use crate::output::table::{Highlight, Table, View};
use crate::output::{Format, cell, escape, whole_seconds};

pub(crate) async fn run(target: &NodeArgs, output: Format, view: &View) -> anyhow::Result<ExitCode> {
    let answer: ApiResponse<Problems> = target.client()?.get("/api/v1/problems").await?;
    output.try_print(&answer, || text(&answer.problems, view))?;
    Ok(if answer.problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn text(problems: &[Problem], view: &View) -> anyhow::Result<String> {
    if problems.is_empty() {
        return Ok("no known problems\n".to_owned());
    }
    let mut table = Table::new(&["CODE", "SUBJECT", "SEVERITY", "FOR", "WHAT"]);
    for problem in problems {
        let mark = if problem.severity == Severity::NotReady { Highlight::Bad } else { Highlight::Warning };
        table.marked(
            mark,
            [
                cell(&problem.code),
                cell(&problem.subject),
                cell(problem.severity.as_str()),
                whole_seconds(problem.for_ms),
                cell(&problem.text),
            ],
        );
    }
    let urls: BTreeSet<String> = problems.iter().map(Problem::url).collect();
    let urls: String = urls.iter().map(|url| format!("{}\n", escape(url))).collect();
    Ok(format!("{}\n{urls}", table.arranged(view)?.into_text()))
}
