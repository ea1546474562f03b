//! `annulus status`: an overview of the fleet, collected by one node.

use std::process::ExitCode;
use std::time::Duration;

use annulus::ProblemCode;
use annulus::http::extended::{WithRoster, WithVerdict};
use annulus::http::types::{Fleet, Health, Problem, RingVerdict, Verdict};
use annulus_core::ring::fleet::{ListedNode, NodeState, SeenInstance, SeenMember, list_nodes};
use annulus_core::wording::rounded_duration;

use crate::client::{ApiResponse, NodeArgs};
use crate::output::table::{Highlight, Table, View};
use crate::output::verdict::{headline, notice};
use crate::output::{Format, cell, escape, stage};

/// The problems that report a doubt about the values.
const DOUBTS: [ProblemCode; 4] =
    [ProblemCode::DiskOutdated, ProblemCode::DiskSetAside, ProblemCode::ExportBlocked, ProblemCode::ValuesLost];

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
    let response: ApiResponse<WithVerdict<WithRoster<Fleet>>> = target.client()?.get("/api/v1/fleet").await?;
    output.try_print(&response, || text(&response, view))?;
    let is_fine = match &response.verdict {
        Some(verdict) if verdict.health == Health::Healthy => true,
        Some(verdict) if allowed.is_empty() || verdict.rings.iter().any(|ring| ring.health != Health::Healthy) => false,
        // Older nodes send no verdict.
        _ => has_only(&response.body, allowed),
    };
    Ok(if is_fine { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns `true` if the nodes report no fault other than the `allowed` problems.
fn has_only(WithRoster { fleet, roster, .. }: &WithRoster<Fleet>, allowed: &[ProblemCode]) -> bool {
    let are_fine = fleet.nodes.iter().filter_map(|node| node.summary.as_ref()).all(|node| {
        let is_whole = node.rings.iter().all(|ring| ring.healthy == ring.instances);
        node.state == "ready" && node.problems.iter().all(|problem| is_among(problem, allowed)) && is_whole
    });
    are_fine && fleet.wrong.is_empty() && roster.iter().flatten().all(|node| node.state != NodeState::Unreachable)
}

fn is_among(problem: &Problem, codes: &[ProblemCode]) -> bool {
    codes.iter().any(|code| code.as_str() == problem.code)
}

/// Builds the list of nodes from the response of an older node.
fn derive_node_list(fleet: &Fleet, rings: &[RingVerdict]) -> Vec<ListedNode> {
    let members = fleet.nodes.iter().map(|node| SeenMember {
        name: &node.name,
        id: node.summary.as_ref().map(|summary| summary.node.as_str()),
        ip: None,
        state: match (&node.summary, &node.error) {
            (Some(_), _) => NodeState::Responding,
            (None, Some(_)) => NodeState::Silent,
            (None, None) => NodeState::Alive,
        },
    });
    list_nodes(&Vec::from_iter(members), &Vec::from_iter(rings.iter().flat_map(SeenInstance::dead_in)), false)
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

fn text(response: &ApiResponse<WithVerdict<WithRoster<Fleet>>>, view: &View) -> anyhow::Result<String> {
    let fleet = &response.body.fleet;
    let verdict = response.verdict.as_ref();
    let durability = &response.body.durability;
    let has_disks = durability.has_disks();
    let mut columns = vec!["NODE", "STATE", "RINGS (HEALTHY/ALL)", "STORE", "PROBLEMS", "VERSION"];
    columns.extend(has_disks.then_some("DISK"));
    let mut table = Table::new(&columns);
    let ring_verdicts = verdict.map(|verdict| verdict.rings.as_slice()).unwrap_or_default();
    let nodes = response.body.roster.clone().unwrap_or_else(|| derive_node_list(fleet, ring_verdicts));
    let listed: usize = nodes.iter().map(|node| node.dead_in.len()).sum();
    let unlisted =
        ring_verdicts.iter().map(|ring| ring.dead_instances).fold(0, usize::saturating_add).saturating_sub(listed);
    for node in &nodes {
        let note = match &node.member {
            _ if node.is_dead_only_in_rings() => " (dead in ring)",
            Some(name) if response.lists_observer(name) => " (observer)",
            _ => "",
        };
        let is_bad = node.state.is_faulty() || !node.dead_in.is_empty();
        let index = fleet.nodes.iter().position(|one| Some(&one.name) == node.member.as_ref());
        let summary = index.and_then(|index| Some((index, fleet.nodes[index].summary.as_ref()?)));
        let Some((index, said)) = summary.filter(|_| !node.state.is_faulty()) else {
            let state = format!("{}{note}", node.state);
            let mut cells = vec![cell(&node.id), cell(state), cell(dead_rings(node))];
            cells.resize(columns.len(), cell("-"));
            table.marked(if is_bad { Highlight::Bad } else { Highlight::Normal }, cells);
            continue;
        };
        let rings = said.rings.iter().map(|ring| format!("{} {}/{}", ring.name, ring.healthy, ring.instances));
        let store = response.store_names_in(&format!("/nodes/{index}/summary")).of(said.store);
        let stage = said.preflight.as_ref().map_or(String::new(), |preflight| format!(" ({})", stage(preflight)));
        let mark = match said.problems.is_empty() {
            _ if is_bad || said.state != "ready" => Highlight::Bad,
            true => Highlight::Normal,
            false => Highlight::Warning,
        };
        let mut cells = vec![
            cell(&node.id),
            cell(format!("{}{note}", said.state)),
            cell(rings.collect::<Vec<_>>().join(", ")),
            cell(format!("{store}{stage}")),
            cell(said.problems.len()),
            cell(&said.version),
        ];
        cells.extend(has_disks.then(|| cell(durability.disk(&said.node))));
        table.marked(mark, cells);
    }
    let mut text = verdict.map(headline).unwrap_or_default() + &table.arranged(view)?.into_text();
    if let Some(export) = durability.last_export() {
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
    let is_new = |problem: &&Problem| verdict.is_none_or(|verdict| !repeats(problem, verdict));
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
    if let Some(verdict) = verdict {
        verdict.notices.iter().for_each(|one| text.push_str(&format!("\n{}\n", notice(one))));
        if let Some(command) = verdict.next_command.as_deref().filter(|command| *command != "annulus status") {
            text.push_str(&format!("\nNext: {}\n", escape(command)));
        }
    }
    Ok(text)
}
