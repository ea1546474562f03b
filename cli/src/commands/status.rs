//! `annulus status`: an overview of the fleet, collected by one node.

use std::process::ExitCode;
use std::time::Duration;

use annulus::ProblemCode;
use annulus::http::types::{Fleet, Health, Problem, Verdict};
use annulus_core::wording::rounded_duration;

use crate::client::{ApiResponse, NodeArgs};
use crate::output::table::{Highlight, Table, View};
use crate::output::verdict::{WithVerdict, headline, notice};
use crate::output::{Format, cell, escape, stage};

/// Maximum rows of dead instances for each ring.
const MAX_DEAD_ROWS: usize = 20;

pub(crate) async fn run(target: &NodeArgs, output: Format, view: &View) -> anyhow::Result<ExitCode> {
    let response: ApiResponse<WithVerdict<Fleet>> = target.client()?.get("/api/v1/fleet").await?;
    let (fleet, verdict) = (&response.body, response.verdict.as_ref());
    output.try_print(&response, || text(&response, view))?;
    // Older nodes send no verdict. For those, use their counts of healthy instances.
    let all_are_fine = || {
        fleet.nodes.iter().filter_map(|node| node.summary.as_ref()).all(|node| {
            let is_whole = node.rings.iter().all(|ring| ring.healthy == ring.instances);
            node.state == "ready" && node.problems.is_empty() && is_whole
        })
    };
    let fine =
        verdict.map_or_else(|| fleet.wrong.is_empty() && all_are_fine(), |verdict| verdict.health == Health::Healthy);
    Ok(if fine { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Adds a row for each dead instance, and returns how many were left out.
fn add_dead(table: &mut Table, verdict: &Verdict) -> usize {
    for ring in &verdict.rings {
        for dead in ring.dead.iter().take(MAX_DEAD_ROWS) {
            let time = dead.dead_for_s.map(|seconds| rounded_duration(Duration::from_secs(seconds)));
            let rings = time.map_or_else(|| ring.ring.clone(), |time| format!("{} (for {time})", ring.ring));
            table.marked(Highlight::Bad, [cell(&dead.id), cell("dead"), cell(rings), cell("-"), cell("-"), cell("-")]);
        }
    }
    verdict.rings.iter().map(|ring| ring.dead_instances.saturating_sub(MAX_DEAD_ROWS)).sum()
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

fn text(response: &ApiResponse<WithVerdict<Fleet>>, view: &View) -> anyhow::Result<String> {
    let (fleet, verdict) = (&response.body, response.verdict.as_ref());
    let mut table = Table::new(&["NODE", "STATE", "RINGS (HEALTHY/ALL)", "STORE", "PROBLEMS", "VERSION"]);
    let unlisted = verdict.map_or(0, |verdict| add_dead(&mut table, verdict));
    for (index, node) in fleet.nodes.iter().enumerate() {
        let is_observer = response.lists_observer(&node.name);
        let Some(said) = &node.summary else {
            let unknown = match node.api {
                Some(_) => "silent",
                None if is_observer => "observer",
                None => "another program",
            };
            let cells = [cell(&node.name), cell(unknown), cell("-"), cell("-"), cell("-"), cell("-")];
            table.marked(if node.api.is_some() { Highlight::Bad } else { Highlight::Normal }, cells);
            continue;
        };
        let rings = said.rings.iter().map(|ring| format!("{} {}/{}", ring.name, ring.healthy, ring.instances));
        let store = response.store_names_in(&format!("/nodes/{index}/summary")).of(said.store);
        let stage = said.preflight.as_ref().map_or(String::new(), |preflight| format!(" ({})", stage(preflight)));
        let mark = match said.problems.is_empty() {
            _ if said.state != "ready" => Highlight::Bad,
            true => Highlight::Normal,
            false => Highlight::Warning,
        };
        table.marked(
            mark,
            [
                cell(&node.name),
                cell(if is_observer { format!("{} (observer)", said.state) } else { said.state.clone() }),
                cell(rings.collect::<Vec<_>>().join(", ")),
                cell(format!("{store}{stage}")),
                cell(said.problems.len()),
                cell(&said.version),
            ],
        );
    }
    let mut text = verdict.map(headline).unwrap_or_default() + &table.arranged(view)?.into_text();
    if unlisted > 0 {
        text.push_str(&format!(
            "\nDead instances not listed: {unlisted}. `annulus ring --where healthy=no` shows all.\n"
        ));
    }
    let is_new = |problem: &&Problem| verdict.is_none_or(|verdict| !repeats(problem, verdict));
    let of_nodes =
        fleet.nodes.iter().filter_map(|node| node.summary.as_ref()).flat_map(|said| {
            said.problems.iter().filter(is_new).map(move |problem| format!("{}: {problem}", said.node))
        });
    for line in fleet.wrong.iter().cloned().chain(of_nodes) {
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
