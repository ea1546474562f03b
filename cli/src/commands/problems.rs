//! `annulus problems`.

use std::collections::BTreeSet;
use std::process::ExitCode;

use annulus::Severity;
use annulus::http::types::{Health, Problem, Problems};
use annulus_core::wording::rounded_millis;

use crate::client::{ApiResponse, NodeArgs};
use crate::output::log::print_stderr;
use crate::output::table::{Highlight, Table, View};
use crate::output::verdict::{headline, notice};
use crate::output::{Format, cell, escape};

pub(crate) async fn run(target: &NodeArgs, output: Format, view: &View) -> anyhow::Result<ExitCode> {
    let client = target.client()?;
    let answer: ApiResponse<Problems> = client.get("/api/v1/problems").await?;
    let problems = &answer.problems;
    let verdict = &answer.verdict;
    // The table of problems does not show ring health, so print the verdict's headline if any ring is unhealthy.
    let headline = verdict.rings.iter().any(|ring| ring.health != Health::Healthy).then(|| headline(verdict));
    output.try_print(&answer, || Ok(headline.unwrap_or_default() + &text(problems, client.url(), view)?))?;
    if output == Format::Text {
        verdict.notices.iter().for_each(|one| print_stderr(&notice(one)));
    }
    let fails = verdict.health == Health::Failing;
    Ok(if problems.is_empty() && !fails { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn text(problems: &[Problem], node: &str, view: &View) -> anyhow::Result<String> {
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
                rounded_millis(problem.for_ms),
                cell(&problem.text),
            ],
        );
    }
    // `annulus explain` does not know codes defined by an application or a later version. For those, link to the node's
    // own explanation.
    let help = |problem: &Problem| match annulus::ProblemCode::from_name(&problem.code) {
        Some(code) => format!("annulus explain {code}\n"),
        None => format!("{}\n", escape(&format!("{}{}", node.trim_end_matches('/'), problem.url()))),
    };
    let help: String = problems.iter().map(help).collect::<BTreeSet<_>>().into_iter().collect();
    Ok(format!("{}\n{help}", table.arranged(view)?.into_text()))
}
