//! `annulus label`: shows the cluster labels in use and plans a label change.

use std::process::ExitCode;

use annulus::http::types::{LabelPlan, LabelStatus, LabelStep};
use clap::Subcommand;

use crate::client::{Answer, NodeArgs, encode};
use crate::output::{Format, cell, escape};
use crate::table::Table;

#[derive(Debug, Subcommand)]
pub(crate) enum LabelCommand {
    /// Show this node's cluster label, the labels that members send, and traffic rejected because of its label.
    #[command(after_help = "Example:\n  annulus label status")]
    Status,
    /// Show the next step of a label change and the members that block it. Exits with 1 if the step is not safe.
    ///
    /// The node probes every member to find out whether it accepts the label.
    #[command(after_help = "Example:\n  annulus label plan --to prod.mimir")]
    Plan {
        /// The target label, or an empty string for no label. Default: the label that this node sends.
        #[arg(long, value_name = "LABEL")]
        to: Option<String>,
    },
}

impl LabelCommand {
    pub(crate) async fn run(self, target: &NodeArgs, output: Format) -> anyhow::Result<ExitCode> {
        let client = target.client()?;
        match self {
            Self::Status => {
                let answer: Answer<LabelStatus> = client.get("/api/v1/label").await?;
                output.print(&answer, || status(&answer))?;
                Ok(ExitCode::SUCCESS)
            }
            Self::Plan { to } => {
                let query = to.map(|to| format!("?to={}", encode(&to))).unwrap_or_default();
                let answer: Answer<LabelPlan> = client.get(&format!("/api/v1/label/plan{query}")).await?;
                output.print(&answer, || plan(&answer))?;
                Ok(if answer.safe { ExitCode::SUCCESS } else { ExitCode::FAILURE })
            }
        }
    }
}

fn status(answer: &LabelStatus) -> String {
    let mut table = Table::new(&["label", &cell(&answer.label)]);
    let mut row = |name: &str, value: String| table.row([name.to_owned(), value]);
    row("verification", if answer.verification { "on" } else { "OFF: any label is accepted" }.to_owned());
    if !answer.accepted.is_empty() {
        row("also accepted", answer.accepted.iter().map(cell).collect::<Vec<_>>().join(", "));
    }
    for (label, count) in &answer.sent {
        row("sent", format!("{} by {count} members", named(label)));
    }
    for (name, label) in &answer.members {
        match label {
            None => row("not seen yet", escape(name)),
            Some(label) if *label != answer.label => {
                row("other label", format!("{} sends {}", escape(name), cell(label)));
            }
            Some(_) => {}
        }
    }
    for (label, count) in &answer.refused {
        row("refused", format!("{count} packets and streams with {}", named(label)));
    }
    if answer.refused_others > 0 {
        row("refused", format!("{} with other labels", answer.refused_others));
    }
    table.into_text()
}

fn plan(answer: &LabelPlan) -> String {
    let verdict = match (answer.step, answer.safe) {
        (LabelStep::Done, _) => "done",
        (_, true) => "safe",
        (_, false) => "NOT SAFE YET",
    };
    let mut table = Table::new(&["to", &cell(&answer.to)]);
    table.row(["next".to_owned(), cell(&answer.change)]);
    table.row(["verdict".to_owned(), verdict.to_owned()]);
    for (name, reason) in &answer.in_the_way {
        table.row(["blocked by".to_owned(), format!("{}: {}", escape(name), cell(reason))]);
    }
    table.into_text()
}

fn named(label: &str) -> String {
    if label.is_empty() { "no label".to_owned() } else { format!("label {}", escape(label)) }
}
