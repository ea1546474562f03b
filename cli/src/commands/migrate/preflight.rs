//! `annulus migrate preflight`: checks whether each node, and the fleet as a whole, can flip safely.

use std::process::ExitCode;

use annulus::http::types::Preflight;
use annulus::migration::{Blocker, FlipVerdict, Gate, GateState, ParityReport, Stage};
use annulus_core::migration::gate_table::{OTHERS, PARITY, RESPONSE, blocks_flip, check_override};
use anyhow::Context as _;
use serde::Serialize;

use super::next_steps::with_next_steps;
use super::progress;
use crate::client::discovery::Selection;
use crate::client::{ApiResponse, Client, FleetArgs, NodeArgs, NodeError};
use crate::output::table::Table;
use crate::output::{Format, cell, escape, rollback};

pub(super) const PATH: &str = "/api/v1/migration/preflight";

/// The start of the warning that the final comparison failed.
pub(super) const EARLIER_COMPARISON: &str = "the gate parity rests on an earlier comparison";

/// The output: the verdict and each node's response.
#[derive(Serialize)]
struct FleetReport {
    safe: bool,
    /// Whether all nodes have flipped, so that the verdict is about a return to the old store.
    back: bool,
    /// Every blocker as one message.
    in_the_way: Vec<String>,
    warnings: Vec<String>,
    #[serde(flatten)]
    verdict: FlipVerdict,
    nodes: Vec<ApiResponse<Preflight>>,
}

/// Parses an override, and rejects a name that is not a gate.
pub(crate) fn gate(text: &str) -> Result<(String, String), String> {
    let (name, reason) = crate::commands::migrate::guided::gate(text)?;
    check_override(&name).map(|()| (name, reason))
}

pub(crate) async fn run(
    target: &NodeArgs,
    scope: &FleetArgs,
    overrides: &[(String, String)],
    output: Format,
) -> anyhow::Result<ExitCode> {
    let mut nodes: Vec<ApiResponse<Preflight>> = Vec::new();
    let Selection { clients, unreached } = target.select_participants().await?;
    // The gate `others` names the members without an API, because the operator may have checked those separately.
    let mut silent: Vec<_> = unreached.iter().filter(|member| member.url.is_some()).map(ToString::to_string).collect();
    let alone = clients.len() == 1 && silent.is_empty();
    let mut answered = Vec::new();
    for client in &clients {
        match client.get(PATH).await {
            Ok(answer) => {
                nodes.push(answer);
                answered.push(client);
            }
            // With several nodes, an unreachable node is reported as a blocker and the others are still checked.
            Err(error) if !alone => silent.push(format!("{error:#}")),
            Err(error) => return Err(error),
        }
    }
    let overridden: Vec<&str> =
        overrides.iter().map(|(gate, _)| &**gate).chain(scope.partial.then_some(OTHERS)).collect();
    let mut verdict = Preflight::verdict(&results(&nodes), &overridden);
    let mut not_compared = None;
    // Compare the stores on one node once nothing else blocks.
    if verdict.is_safe() && silent.is_empty() && !overridden.contains(&PARITY) {
        let writer = nodes.iter().position(|node| !node.gates.iter().any(Gate::marks_observer)).unwrap_or_default();
        not_compared = progress::get::<ParityReport>(answered[writer], super::PARITY).await.err();
        nodes[writer] = answered[writer].get(PATH).await?;
        verdict = Preflight::verdict(&results(&nodes), &overridden);
        verdict.blockers.extend(not_compared.as_ref().and_then(unfinished_comparison));
    }
    verdict.blockers.extend(silent.into_iter().map(|error| Blocker::of_fleet(RESPONSE, GateState::Unknown, error)));
    let mut warnings = warnings(&results(&nodes));
    warnings.extend(not_compared.filter(|_| verdict.is_safe()).map(|error| format!("{EARLIER_COMPARISON}: {error:#}")));
    warnings.extend(verdict.overridden.iter().map(ToString::to_string));
    let in_the_way = verdict.blockers.iter().map(message).collect();
    let back = !nodes.is_empty() && nodes.iter().all(|node| has_flipped(node));
    let fleet = FleetReport { safe: verdict.is_safe(), back, in_the_way, warnings, verdict, nodes };
    let first = answered.first().copied().or(clients.first()).context("no node was named")?;
    output.print(&with_next_steps(first, &fleet, output).await, || text(&fleet))?;
    Ok(if fleet.safe { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns the blocker for a comparison that failed with `error`, or `None` if the node's `parity` gate decides.
///
/// The gate decides if the node does not offer the route, or cannot read a store (503). The leader also relies on the
/// gate then, so that a fleet can leave a store that has failed.
pub(super) fn unfinished_comparison(error: &anyhow::Error) -> Option<Blocker> {
    match error.downcast_ref::<NodeError>().map(|error| error.status.as_u16()) {
        Some(401 | 403 | 404 | 503) => None,
        _ => Some(Blocker::of_fleet(PARITY, GateState::Unknown, format!("the comparison did not finish: {error:#}"))),
    }
}

fn has_flipped(node: &Preflight) -> bool {
    node.stage >= Stage::Flipped
}

fn results(nodes: &[ApiResponse<Preflight>]) -> Vec<&Preflight> {
    nodes.iter().map(|node| &**node).collect()
}

fn message(blocker: &Blocker) -> String {
    if blocker.gate != OTHERS {
        return blocker.to_string();
    }
    format!("{blocker}; use --all or name every node with --node, or use --partial if you check them separately")
}

/// Returns warnings about gates that are close to their limit, or are not open but do not block a flip.
fn warnings(nodes: &[&Preflight]) -> Vec<String> {
    let gates = nodes.iter().flat_map(|node| node.gates.iter().map(|gate| (&node.node, gate)));
    let warning =
        |gate: &Gate| if gate.open || blocks_flip(gate) { gate.warning.clone() } else { Some(gate.reason.clone()) };
    gates.filter_map(|(name, gate)| Some(format!("{name}: {}", warning(gate)?))).collect()
}

/// Returns the warnings of one node's gates, such as a prefix that it may not read.
pub(super) async fn gate_warnings(client: &Client) -> anyhow::Result<Vec<String>> {
    let node: ApiResponse<Preflight> = client.get(PATH).await?;
    Ok(node.gates.iter().filter_map(|gate| gate.warning.clone()).collect())
}

fn text(fleet: &FleetReport) -> String {
    let mut table = Table::new(&["NODE", "STAGE", "PRIMARY", "WOULD FLIP TO", "GATES", "ROLLBACK"]);
    for node in &fleet.nodes {
        let open = node.gates.iter().filter(|gate| gate.open).count();
        let unknown = match node.gates.iter().filter(|gate| gate.state() == GateState::Unknown).count() {
            0 => String::new(),
            unknown => format!(", {unknown} unknown"),
        };
        table.row([
            cell(&node.node),
            cell(node.stage),
            cell(node.primary),
            cell(node.to),
            format!("{open} of {} open{unknown}", node.gates.len()),
            rollback(node.rollback),
        ]);
    }
    let mut text = table.into_text();
    if let Some(node) = fleet.nodes.first().filter(|_| fleet.back) {
        text += &format!(
            "\nThe nodes have flipped, so this verdict is about the way back to {}. To check a guided step, run\n\
             `annulus migrate seal` or `annulus migrate rollback` with --dry-run --exit-code.\n",
            node.to
        );
    }
    text.push_str(if fleet.safe { "\nsafe: nothing blocks the flip\n" } else { "\nNOT SAFE YET:\n" });
    for (blocker, reason) in fleet.verdict.blockers.iter().zip(&fleet.in_the_way) {
        text.push_str(&format!("  {} [{}: {}]\n", escape(reason), escape(&blocker.gate), blocker.state));
    }
    fleet.warnings.iter().for_each(|warning| text.push_str(&format!("warning: {}\n", escape(warning))));
    text
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    fn node(name: &str, open: bool, primary: &str, members: &[&str]) -> Preflight {
        let answer = json!({
            "node": name, "primary": primary, "to": "etcd", "version": "1", "rings": {}, "runtime_config_hash": "",
            "runtime_config_healthy": true, "phase": "dual", "stage": "dual",
            "safe": open, "pending_flip": null, "members": members,
            "rollback": { "state": "safe" }, "gates": [{ "name": "outbox", "open": open, "reason": "3 keys wait" }],
        });
        serde_json::from_value(answer).unwrap()
    }

    #[test]
    fn a_comparison_without_a_result_makes_parity_unknown() {
        let state = |error: anyhow::Error| unfinished_comparison(&error).map(|blocker| blocker.state);
        assert_eq!(state(anyhow::anyhow!("no answer")), Some(GateState::Unknown));
        for (status, expected) in [(401, None), (404, None), (503, None), (504, Some(GateState::Unknown))] {
            let status = reqwest::StatusCode::from_u16(status).unwrap();
            assert_eq!(state(NodeError { status, message: String::new() }.into()), expected, "{status}");
        }
    }

    #[test]
    fn preflight_collects_blockers_and_warnings_from_every_node() {
        let a = node("a", true, "consul", &["a", "b"]);
        let b = node("b", true, "consul", &["a", "b"]);
        let ready = [&a, &b];
        let in_the_way = |nodes: &[&Preflight]| -> Vec<String> {
            Preflight::verdict(nodes, &[]).blockers.iter().map(ToString::to_string).collect()
        };
        assert!(in_the_way(&ready).is_empty());
        let waits = node("b", false, "consul", &["a", "b"]);
        assert_eq!(in_the_way(&[&a, &waits]), ["b: 3 keys wait"]);
        let apart = Preflight { primary: b.to, to: b.primary, ..b.clone() };
        assert_eq!(in_the_way(&[&a, &apart]), ["the nodes read different stores: a / b"]);
        assert_eq!(in_the_way(&[&a]), ["cluster members not checked: b"]);
        assert!(warnings(&ready).is_empty());
        let mut near = b.clone();
        near.gates[0].warning = Some("near the limit of consul".to_owned());
        assert_eq!(warnings(&[&a, &near]), ["b: near the limit of consul"]);
    }
}
