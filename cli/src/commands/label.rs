//! `annulus label`: shows the cluster labels in use and plans a label change.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use annulus::http::types::{LabelPlan, LabelStatus, LabelStep, MemberState, MembershipStatus};
use anyhow::Context as _;
use clap::Subcommand;
use serde::Serialize;

use crate::client::discovery::Selection;
use crate::client::{ApiResponse, Client, NodeArgs, encode};
use crate::output::table::Table;
use crate::output::{Format, cell, escape};

#[derive(Debug, Subcommand)]
pub(crate) enum LabelCommand {
    /// Show this node's cluster label, the labels that members send, and traffic rejected because of its label.
    #[command(after_help = "Example:\n  annulus label status")]
    Status,
    /// Show the next step of a label change and the members that block it. Exits with 1 if the step is not safe.
    ///
    /// The node probes every member to find out whether it accepts the label. Only a node itself knows which other
    /// labels it accepts, so use --all to confirm that the change is complete.
    #[command(after_help = "Example:\n  annulus label plan --all --to prod.mimir")]
    Plan {
        /// The target label, or an empty string for no label. Default: the label that this node sends.
        #[arg(long, value_name = "LABEL")]
        to: Option<String>,
    },
}

impl LabelCommand {
    pub(crate) async fn run(self, target: &NodeArgs, output: Format) -> anyhow::Result<ExitCode> {
        match self {
            Self::Status => {
                let answer: ApiResponse<LabelStatus> = target.client()?.get("/api/v1/label").await?;
                output.print(&answer, || status(&answer))?;
                Ok(ExitCode::SUCCESS)
            }
            Self::Plan { to } => {
                let fleet = FleetPlan::query(target, to).await?;
                output.print(&fleet, || plan(&fleet))?;
                Ok(if fleet.plan.safe { ExitCode::SUCCESS } else { ExitCode::FAILURE })
            }
        }
    }
}

/// The plan for all queried nodes: the earliest step that any of them has yet to take.
#[derive(Serialize)]
struct FleetPlan {
    #[serde(flatten)]
    plan: LabelPlan,
    /// The queried nodes that have yet to take the step.
    pending: Vec<String>,
    /// The members that were not queried or did not respond.
    not_checked: BTreeSet<String>,
}

impl FleetPlan {
    async fn query(target: &NodeArgs, mut to: Option<String>) -> anyhow::Result<Self> {
        let mut plans = BTreeMap::new();
        let mut members = BTreeSet::new();
        let Selection { clients, unreached } = target.select().await?;
        let mut failed = BTreeMap::new();
        for member in unreached {
            members.insert(member.name.clone());
            // The probes cover a member without an API, such as Mimir, in every step but the last.
            if member.url.is_some() {
                failed.insert(member.name, member.reason);
            }
        }
        for (position, client) in clients.iter().enumerate() {
            match node_plan(client, to.as_deref()).await {
                Ok(NodePlan { name, plan, peers }) => {
                    // All nodes plan for the same label, by default that of the first.
                    to.get_or_insert_with(|| plan.to.clone());
                    plans.insert(name, plan);
                    members.extend(peers);
                }
                Err(error) if position == 0 => return Err(error),
                Err(error) => _ = failed.insert(client.url().to_owned(), format!("{error:#}")),
            }
        }
        let rank = |plan: &&LabelPlan| match plan.step {
            LabelStep::Accept => 0,
            LabelStep::Send => 1,
            LabelStep::Verify => 2,
            LabelStep::Done => 3,
        };
        let mut plan = plans.values().min_by_key(rank).context("no node was named")?.clone();
        let mut pending = Vec::new();
        for (name, behind) in plans.iter().filter(|(_, one)| one.step == plan.step && one.step != LabelStep::Done) {
            pending.push(name.clone());
            plan.in_the_way.extend(behind.in_the_way.clone());
        }
        let not_checked: BTreeSet<String> = members.into_iter().filter(|name| !plans.contains_key(name)).collect();
        // Probes show whether other members are ready for a step. They cannot show whether a member has completed the
        // final step, which is to stop accepting other labels.
        if plan.step == LabelStep::Done && target.is_fleet() {
            let reason = "not checked, so it may still accept other labels; check its configuration";
            plan.in_the_way.extend(not_checked.iter().map(|name| (name.clone(), reason.to_owned())));
            plan.change = "nothing to do on the nodes that were checked".to_owned();
        }
        plan.in_the_way.extend(failed);
        plan.safe = plan.in_the_way.is_empty();
        Ok(Self { plan, pending, not_checked })
    }
}

/// One node's plan.
struct NodePlan {
    /// The node's member name.
    name: String,
    plan: LabelPlan,
    /// The names of the other live members.
    peers: Vec<String>,
}

async fn node_plan(client: &Client, to: Option<&str>) -> anyhow::Result<NodePlan> {
    let query = to.map(|to| format!("?to={}", encode(to))).unwrap_or_default();
    let plan: ApiResponse<LabelPlan> = client.get(&format!("/api/v1/label/plan{query}")).await?;
    let members: ApiResponse<MembershipStatus> = client.get("/api/v1/members").await?;
    let status: ApiResponse<LabelStatus> = client.get("/api/v1/label").await?;
    // Find the node's member name, which can differ from its ID. The node is the only live member that its own label
    // status omits.
    let mut live = members.members.iter().filter(|member| member.state == MemberState::Alive);
    let own = live.find(|member| !status.members.contains_key(&member.name));
    Ok(NodePlan {
        name: own.map_or(client.url(), |member| &member.name).to_owned(),
        plan: (*plan).clone(),
        peers: status.members.keys().cloned().collect(),
    })
}

fn status(answer: &LabelStatus) -> String {
    let mut table = Table::new(&["label", &cell(&answer.label)]);
    let mut row = |name: &str, value: String| table.row([name.to_owned(), value]);
    row("verification", if answer.verification { "on" } else { "OFF: any label is accepted" }.to_owned());
    if !answer.accepted.is_empty() {
        row("also accepted", answer.accepted.iter().map(cell).collect::<Vec<_>>().join(", "));
    }
    for (label, count) in &answer.sent {
        row("sent", format!("{} by {}", format_label(label), annulus_core::plural::count(count, "member")));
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
        row(
            "refused",
            format!(
                "{} with {}",
                annulus_core::plural::counted(count, "packet or stream", "packets and streams"),
                format_label(label)
            ),
        );
    }
    if answer.refused_others > 0 {
        row("refused", format!("{} with other labels", answer.refused_others));
    }
    table.into_text()
}

fn plan(FleetPlan { plan: answer, pending, not_checked }: &FleetPlan) -> String {
    let verdict = match (answer.step, answer.safe) {
        (LabelStep::Done, true) if not_checked.is_empty() => "done",
        (LabelStep::Done, true) => "done on this node; use --all to check the other members",
        (LabelStep::Done, false) => "UNKNOWN",
        (_, true) => "safe",
        (_, false) => "NOT SAFE YET",
    };
    let mut table = Table::new(&["to", &cell(&answer.to)]);
    table.row(["next".to_owned(), cell(&answer.change)]);
    if !pending.is_empty() {
        let others = if not_checked.is_empty() { "" } else { ", and possibly on members that were not checked" };
        table.row(["needed on".to_owned(), cell(format!("{}{others}", pending.join(", ")))]);
    }
    if !pending.is_empty() && !not_checked.is_empty() {
        let names: Vec<&str> = not_checked.iter().map(String::as_str).collect();
        table.row(["only probed".to_owned(), cell(names.join(", "))]);
    }
    table.row(["verdict".to_owned(), verdict.to_owned()]);
    for (name, reason) in &answer.in_the_way {
        table.row(["blocked by".to_owned(), format!("{}: {}", escape(name), cell(reason))]);
    }
    table.into_text()
}

fn format_label(label: &str) -> String {
    if label.is_empty() { "no label".to_owned() } else { format!("label {}", escape(label)) }
}
