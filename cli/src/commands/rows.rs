//! `annulus rows`: shows replicated rows, founds their first layout, and accepts the loss of disks.

use std::process::ExitCode;

use annulus::http::types::{LostDisks, RowSets, RowsHealth, RowsProgress, RowsStatus};
use annulus_core::wording::list;
use anyhow::ensure;
use reqwest::Method;

use super::migrate::confirm::{confirm, is_interactive};
use crate::client::{ApiResponse, Client, NodeArgs, segment};
use crate::output::log::print_stderr;
use crate::output::table::{Highlight, Table, paint};
use crate::output::{Format, cell, escape, optional};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum RowsCommand {
    /// Show the members and their disks, the running change, and which instances may stop. Exits with 1 unless every
    /// row has all its copies and no change is blocked.
    #[command(after_help = "Examples:\n  annulus rows status\n  annulus rows status ingester profiles")]
    Status {
        /// The ring's name. Default: all rows that the node runs.
        #[arg(requires = "name")]
        ring: Option<String>,
        /// The name of the rows.
        name: Option<String>,
    },
    /// Create the first layout of a new or newly ported service, once all its instances run. Does nothing if a layout
    /// exists. If the service had one, attach its disks instead.
    #[command(after_help = "Example:\n  annulus rows found ingester profiles")]
    Found(RowSet),
    /// Give up the rows that only these disks had, so that requests succeed again. Start the replacements first.
    /// Erase the disks if they turn up again: started without the other members, they would serve outdated rows.
    #[command(after_help = "Example:\n  annulus rows accept-loss ingester profiles DISK-1 DISK-2")]
    AcceptLoss {
        #[command(flatten)]
        set: RowSet,
        /// The ids of the lost disks, from `annulus rows status`.
        #[arg(required = true, value_name = "DISK")]
        disks: Vec<String>,
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct RowSet {
    /// The ring's name.
    ring: String,
    /// The name of the rows.
    name: String,
}

impl RowSet {
    fn path(&self) -> anyhow::Result<String> {
        Ok(format!("/api/v1/rings/{}/rows/{}", segment(&self.ring)?, segment(&self.name)?))
    }
}

impl RowsCommand {
    pub(crate) async fn run(self, target: &NodeArgs, output: Format) -> anyhow::Result<ExitCode> {
        let client = target.client()?;
        match self {
            Self::Status { ring: Some(ring), name: Some(name) } => {
                let status: ApiResponse<RowsStatus> = client.get(&RowSet { ring, name }.path()?).await?;
                output.print(&status, || details(&status))?;
                Ok(exit_code(std::slice::from_ref(&*status)))
            }
            Self::Status { .. } => {
                let sets: ApiResponse<RowSets> = client.get("/api/v1/rows").await?;
                ensure!(
                    !sets.rows.is_empty(),
                    "this node runs no replicated rows. Pass --node with an instance or a gateway of the service"
                );
                output.print(&sets, || sets.rows.iter().map(details).collect::<Vec<_>>().join("\n"))?;
                Ok(exit_code(&sets.rows))
            }
            Self::Found(set) => step(&client, &format!("{}/found", set.path()?), None, output).await,
            Self::AcceptLoss { set, disks, yes } => {
                if !yes && is_interactive() {
                    let status: ApiResponse<RowsStatus> = client.get(&set.path()?).await?;
                    members(&status).lines().for_each(print_stderr);
                    let warning = format!(
                        "The rows that only the disks {} had are lost. Erase these disks if they turn up again.",
                        escape(&list(&disks, disks.len()))
                    );
                    confirm("the loss", &warning, std::io::stdin().lock())?;
                }
                let body = serde_json::to_string(&LostDisks { disks })?;
                step(&client, &format!("{}/accept-loss", set.path()?), Some(body), output).await.inspect(|_| {
                    print_stderr("Erase the lost disks if they turn up again, because they could serve outdated rows.");
                })
            }
        }
    }
}

/// Repeats a request until its step has finished. The node delays each response while the step runs.
async fn step(client: &Client, path: &str, body: Option<String>, output: Format) -> anyhow::Result<ExitCode> {
    loop {
        let progress: ApiResponse<RowsProgress> = client.request(Method::POST, path, body.clone()).await?;
        let status = &progress.status;
        if progress.finished {
            output.print(&progress, || details(status))?;
            return Ok(if status.health == RowsHealth::Failing { ExitCode::FAILURE } else { ExitCode::SUCCESS });
        }
        let waits_for = if status.change.is_some() { status.describe_change() } else { status.summary.clone() };
        print_stderr(&format!("waiting: {}", escape(&waits_for)));
    }
}

fn exit_code(sets: &[RowsStatus]) -> ExitCode {
    if sets.iter().all(RowsStatus::is_fine) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Formats the verdict on a set, its running change, and whether the node may stop.
pub(super) fn overview(status: &RowsStatus) -> String {
    let mark = match status.health {
        RowsHealth::Healthy => Highlight::Normal,
        RowsHealth::Unfounded | RowsHealth::Failing => Highlight::Bad,
        _ => Highlight::Warning,
    };
    let verdict = format!("rows {} on ring {}: {}: {}", status.name, status.ring, status.health, status.summary);
    format!(
        "{}\n  change: {}\n  this node: {}\n",
        paint((&escape(&verdict), mark)),
        escape(&status.describe_change()),
        escape(&status.describe_node())
    )
}

fn details(status: &RowsStatus) -> String {
    if status.members.is_empty() { overview(status) } else { format!("{}\n{}", overview(status), members(status)) }
}

fn members(status: &RowsStatus) -> String {
    let mut table = Table::new(&["INSTANCE", "ZONE", "DISK", "ROLE", "MAY-STOP", "PROBLEM"]);
    for member in &status.members {
        let cells = [
            cell(&member.id),
            cell(&member.zone),
            cell(&member.disk),
            cell(member.role()),
            cell(if member.may_stop { "yes" } else { "no" }),
            optional(member.problem.as_ref()),
        ];
        table.marked(Highlight::bad_if(member.problem.is_some()), cells);
    }
    table.into_text()
}
