//! `annulus status`: an overview of the fleet, collected by one node.

use std::process::ExitCode;
use std::time::Duration;

use annulus::ProblemCode;
use annulus::http::types::{Fleet, Health, ListedNode, NodeState, Problem, RowsStatus, Verdict};
use annulus_core::wording::rounded_duration;

use super::rows;
use crate::client::{ApiResponse, NodeArgs};
use crate::output::table::{Highlight, Table, View};
use crate::output::verdict::{headline, notice};
use crate::output::{Format, cell, escape};

/// The problems that report a doubt about the values.
const DOUBTS: [ProblemCode; 4] =
    [ProblemCode::DiskOutdated, ProblemCode::DiskSetAside, ProblemCode::ExportBlocked, ProblemCode::ValuesLost];

const ROWS_FAULTS: [ProblemCode; 2] = [ProblemCode::RowsDegraded, ProblemCode::RowsFailing];

#[derive(Debug, clap::Args)]
pub(crate) struct Status {
    #[command(flatten)]
    view: View,
    /// Exit with 0 if the only problems are doubts about the values: disk_outdated, disk_set_aside, export_blocked and
    /// values_lost.
    #[arg(long)]
    allow_doubts: bool,
}

impl Status {
    pub(crate) async fn run(self, target: &NodeArgs, output: Format) -> anyhow::Result<ExitCode> {
        let allowed: &[ProblemCode] = if self.allow_doubts { &DOUBTS } else { &[] };
        self.view.show(target, output, async |target, output, view| show(target, output, view, allowed).await).await
    }
}

async fn show(target: &NodeArgs, output: Format, view: &View, allowed: &[ProblemCode]) -> anyhow::Result<ExitCode> {
    let fleet: ApiResponse<Fleet> = target.client()?.get("/api/v1/fleet").await?;
    output.try_print(&fleet, || text(&fleet, view))?;
    let is_fine = fleet.verdict.health == Health::Healthy || (!allowed.is_empty() && has_only(&fleet, allowed));
    Ok(if is_fine { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns `true` if the nodes report no fault other than the `allowed` problems.
fn has_only(fleet: &Fleet, allowed: &[ProblemCode]) -> bool {
    let are_fine = fleet.nodes.iter().filter_map(|node| node.summary.as_ref()).all(|node| {
        let is_whole = node.rings.iter().all(|ring| ring.healthy == ring.instances);
        node.state == "ready" && node.problems.iter().all(|problem| is_among(problem, allowed)) && is_whole
    });
    are_fine
        && fleet.wrong.is_empty()
        && fleet.verdict.rings.iter().all(|ring| ring.health == Health::Healthy)
        && fleet.roster.iter().all(|node| node.state != NodeState::Unreachable)
}

fn is_among(problem: &Problem, codes: &[ProblemCode]) -> bool {
    codes.iter().any(|code| code.as_str() == problem.code)
}

/// Formats the rings in which a node counts as dead.
fn dead_rings(node: &ListedNode) -> String {
    let rings = node.dead_in.join(", ");
    match node.dead_for_s {
        Some(seconds) => format!("{rings} (for {})", rounded_duration(Duration::from_secs(seconds))),
        None if rings.is_empty() => "-".to_owned(),
        None => rings,
    }
}

/// Returns whether `problem` only reports dead instances that the verdict already lists. Every node reports the same
/// dead instances, so showing these problems would add nothing.
fn repeats(problem: &Problem, verdict: &Verdict) -> bool {
    let health = match ProblemCode::from_name(&problem.code) {
        Some(ProblemCode::RingDegraded) => Health::Degraded,
        Some(ProblemCode::RingFailing) => Health::Failing,
        _ => return false,
    };
    verdict.rings.iter().any(|ring| ring.ring == problem.subject && ring.health == health && ring.dead_instances > 0)
}

fn text(fleet: &ApiResponse<Fleet>, view: &View) -> anyhow::Result<String> {
    let verdict = &fleet.verdict;
    let has_disks = fleet.has_disks();
    let mut columns = vec!["NODE", "STATE", "RINGS (HEALTHY/ALL)", "STORE", "PROBLEMS", "VERSION"];
    columns.extend(has_disks.then_some("DISK"));
    let mut table = Table::new(&columns);
    let nodes = &fleet.roster;
    let listed: usize = nodes.iter().map(|node| node.dead_in.len()).sum();
    let unlisted =
        verdict.rings.iter().map(|ring| ring.dead_instances).fold(0, usize::saturating_add).saturating_sub(listed);
    for node in nodes {
        let note = match &node.member {
            _ if node.is_dead_only_in_rings() => " (dead in ring)",
            Some(name) if fleet.observers.contains(name) => " (observer)",
            _ => "",
        };
        let is_bad = node.state.is_faulty() || !node.dead_in.is_empty();
        let member = fleet.nodes.iter().find(|one| Some(&one.name) == node.member.as_ref());
        let summary = member.and_then(|one| one.summary.as_ref());
        let Some(said) = summary.filter(|_| !node.state.is_faulty()) else {
            let state = format!("{}{note}", node.state);
            let mut cells = vec![cell(&node.id), cell(state), cell(dead_rings(node))];
            cells.resize(columns.len(), cell("-"));
            table.marked(if is_bad { Highlight::Bad } else { Highlight::Normal }, cells);
            continue;
        };
        let rings = said.rings.iter().map(|ring| format!("{} {}/{}", ring.name, ring.healthy, ring.instances));
        let stage = said.preflight.as_ref().map_or(String::new(), |preflight| format!(" ({})", preflight.stage));
        let mark = match said.problems.is_empty() {
            _ if is_bad || said.state != "ready" => Highlight::Bad,
            true => Highlight::Normal,
            false => Highlight::Warning,
        };
        let mut cells = vec![
            cell(&node.id),
            cell(format!("{}{note}", said.state)),
            cell(rings.collect::<Vec<_>>().join(", ")),
            cell(format!("{}{stage}", said.store)),
            cell(said.problems.len()),
            cell(&said.version),
        ];
        cells.extend(has_disks.then(|| cell(fleet.describe_disk(&said.node))));
        table.marked(mark, cells);
    }
    let mut text = headline(verdict) + &table.arranged(view)?.into_text();
    fleet.rows.iter().for_each(|status| text.push_str(&format!("\n{}", rows::overview(status))));
    if let Some(export) = fleet.describe_last_export() {
        text.push_str(&format!("\n{export}\n"));
    }
    if unlisted > 0 {
        text.push_str(&format!(
            "\nDead instances not listed: {unlisted}. `annulus ring --where healthy=no` shows all.\n"
        ));
    }
    if nodes.iter().any(|node| node.state == NodeState::Alive && node.member.is_some()) {
        text.push_str(
            "\nNodes shown as alive were not queried: they announce no API (set http.listen, or call \
             Node::announce_api).\n",
        );
    }
    // Every node reports the same faults of the rows.
    let is_shown = |problem: &Problem| is_among(problem, &ROWS_FAULTS) && !fleet.rows.iter().all(RowsStatus::is_fine);
    let is_new = |problem: &&Problem| !repeats(problem, verdict) && !is_shown(problem);
    let mut lines = fleet.wrong.clone();
    for said in fleet.nodes.iter().filter_map(|node| node.summary.as_ref()) {
        for problem in said.problems.iter().filter(is_new) {
            // Every node reports the same doubts.
            let line =
                if is_among(problem, &DOUBTS) { problem.to_string() } else { format!("{}: {problem}", said.node) };
            if !lines.contains(&line) {
                lines.push(line);
            }
        }
    }
    for line in lines {
        text.push_str(&format!("\n{}\n", escape(&line)));
    }
    if let Some(unseen) = &fleet.unseen {
        text.push_str(&format!("\n{}\n", escape(unseen)));
    }
    verdict.notices.iter().for_each(|one| text.push_str(&format!("\n{}\n", notice(one))));
    if let Some(command) = verdict.next_command.as_deref().filter(|command| *command != "annulus status") {
        text.push_str(&format!("\nNext: {}\n", escape(command)));
    }
    Ok(text)
}
