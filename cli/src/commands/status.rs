//! `annulus status`: an overview of the fleet, collected by one node.

use std::process::ExitCode;

use annulus::http::types::Fleet;

use crate::client::{ApiResponse, NodeArgs};
use crate::output::table::{Highlight, Table, View};
use crate::output::{Format, cell, escape, stage};

pub(crate) async fn run(target: &NodeArgs, output: Format, view: &View) -> anyhow::Result<ExitCode> {
    let fleet: ApiResponse<Fleet> = target.client()?.get("/api/v1/fleet").await?;
    output.try_print(&fleet, || text(&fleet, view))?;
    let said = || fleet.nodes.iter().filter_map(|node| node.summary.as_ref());
    let fine = fleet.wrong.is_empty() && said().all(|node| node.state == "ready" && node.problems.is_empty());
    Ok(if fine { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn text(fleet: &Fleet, view: &View) -> anyhow::Result<String> {
    let mut table = Table::new(&["NODE", "STATE", "RINGS (HEALTHY/ALL)", "STORE", "PROBLEMS", "VERSION"]);
    for node in &fleet.nodes {
        let Some(said) = &node.summary else {
            let unknown = if node.api.is_some() { "silent" } else { "another program" };
            let cells = [cell(&node.name), cell(unknown), cell("-"), cell("-"), cell("-"), cell("-")];
            table.marked(if node.api.is_some() { Highlight::Bad } else { Highlight::Normal }, cells);
            continue;
        };
        let rings = said.rings.iter().map(|ring| format!("{} {}/{}", ring.name, ring.healthy, ring.instances));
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
                cell(&said.state),
                cell(rings.collect::<Vec<_>>().join(", ")),
                cell(format!("{}{stage}", said.store)),
                cell(said.problems.len()),
                cell(&said.version),
            ],
        );
    }
    let mut text = table.arranged(view)?.into_text();
    let of_nodes = fleet
        .nodes
        .iter()
        .filter_map(|node| node.summary.as_ref())
        .flat_map(|said| said.problems.iter().map(move |problem| format!("{}: {problem}", said.node)));
    for line in fleet.wrong.iter().cloned().chain(of_nodes) {
        text.push_str(&format!("\n{}\n", escape(&line)));
    }
    if let Some(unseen) = &fleet.unseen {
        text.push_str(&format!("\n{}\n", escape(unseen)));
    }
    Ok(text)
}
