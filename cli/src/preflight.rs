//! `annulus migrate preflight`: checks whether each node, and the fleet as a whole, can flip safely.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use annulus::http::types::Preflight;
use anyhow::Context as _;
use serde::Serialize;

use crate::client::{Answer, FleetArgs, NodeArgs};
use crate::guide::with_next_steps;
use crate::output::{Format, cell, escape, rollback, stage};
use crate::table::Table;

/// The output: the verdict and each node's response.
#[derive(Serialize)]
struct Fleet {
    safe: bool,
    in_the_way: Vec<String>,
    warnings: Vec<String>,
    nodes: Vec<Answer<Preflight>>,
}

pub(crate) async fn run(target: &NodeArgs, scope: &FleetArgs, output: Format) -> anyhow::Result<ExitCode> {
    let mut nodes: Vec<Answer<Preflight>> = Vec::new();
    let mut silent = Vec::new();
    let clients = target.asked().await?;
    let alone = clients.len() == 1;
    let mut answered = None;
    for client in &clients {
        match client.get("/api/v1/migration/preflight").await {
            Ok(answer) => {
                nodes.push(answer);
                answered = answered.or(Some(client));
            }
            // With several nodes, an unreachable node is reported as a blocker and the others are still checked.
            Err(error) if !alone => silent.push(format!("{error:#}")),
            Err(error) => return Err(error),
        }
    }
    let said: Vec<&Preflight> = nodes.iter().map(|node| &**node).collect();
    let mut in_the_way = in_the_way(&said, silent);
    let mut warnings = warnings(&said);
    if let Some(missing) = not_asked(&said) {
        // A query to a single node is about that node only, so missing members are just a warning.
        if scope.partial || alone {
            warnings.push(format!("cluster members not checked: {missing}"));
        } else {
            in_the_way.push(format!(
                "cluster members not checked: {missing}; name every node with --node, or use --partial if you update \
                 them separately"
            ));
        }
    }
    let fleet = Fleet { safe: in_the_way.is_empty(), in_the_way, warnings, nodes };
    let first = answered.or(clients.first()).context("no node was named")?;
    output.print(&with_next_steps(first, &fleet, output).await, || text(&fleet))?;
    Ok(if fleet.safe { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

type Figure = fn(&Preflight) -> String;

/// Values that must be equal on all nodes, each with the message for a mismatch.
const ALIKE: [(Figure, &str); 5] = [
    (|node| node.primary.to_string(), "the nodes read different stores"),
    (|node| node.to.to_string(), "the nodes would flip to different stores"),
    (|node| node.runtime_config_hash.clone(), "the nodes have different runtime configurations"),
    (|node| node.version.clone(), "the nodes run different versions"),
    (|node| format!("{:?}", node.rings), "the nodes see different rings"),
];

/// Returns every blocker of a flip, as one message each.
fn in_the_way(nodes: &[&Preflight], silent: Vec<String>) -> Vec<String> {
    let mut found = silent;
    for node in nodes {
        let closed = node.gates.iter().filter(|gate| !gate.open);
        found.extend(closed.map(|gate| format!("{}: {}", node.node, gate.reason)));
        if !node.runtime_config_healthy {
            let what = "its runtime configuration cannot be read, so the node would miss the flip";
            found.push(format!("{}: {what}", node.node));
        }
    }
    for (of, what) in ALIKE {
        let mut by_value = BTreeMap::<String, Vec<&str>>::new();
        for node in nodes {
            by_value.entry(of(node)).or_default().push(&node.node);
        }
        if by_value.len() > 1 {
            let groups: Vec<String> = by_value.values().map(|names| names.join(", ")).collect();
            found.push(format!("{what}: {}", groups.join(" / ")));
        }
    }
    found
}

/// Lists the cluster members that did not respond: nodes missing from `--node`, and other programs without this API.
fn not_asked(nodes: &[&Preflight]) -> Option<String> {
    let named: BTreeSet<&str> = nodes.iter().map(|node| node.node.as_str()).collect();
    let members = nodes.iter().flat_map(|node| &node.members).map(String::as_str);
    let missing: BTreeSet<&str> = members.filter(|member| !named.contains(member)).collect();
    (!missing.is_empty()).then(|| missing.into_iter().collect::<Vec<_>>().join(", "))
}

/// Returns warnings about gates that are open but close to their limit.
fn warnings(nodes: &[&Preflight]) -> Vec<String> {
    let gates = nodes.iter().flat_map(|node| node.gates.iter().map(|gate| (&node.node, gate)));
    gates.filter_map(|(name, gate)| Some(format!("{name}: {}", gate.warning.as_ref()?))).collect()
}

fn text(fleet: &Fleet) -> String {
    let mut table = Table::new(&["NODE", "STAGE", "PRIMARY", "WOULD FLIP TO", "GATES", "ROLLBACK"]);
    for node in &fleet.nodes {
        let open = node.gates.iter().filter(|gate| gate.open).count();
        table.row([
            cell(&node.node),
            cell(stage(node)),
            cell(node.primary),
            cell(node.to),
            format!("{open} of {} open", node.gates.len()),
            rollback(node.rollback),
        ]);
    }
    let mut text = table.into_text();
    text.push_str(if fleet.safe { "\nsafe: nothing blocks the flip\n" } else { "\nNOT SAFE YET:\n" });
    fleet.in_the_way.iter().for_each(|reason| text.push_str(&format!("  {}\n", escape(reason))));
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
            "runtime_config_healthy": true, "phase": "dual", "safe": open, "pending_flip": null, "members": members,
            "rollback": { "state": "safe" }, "gates": [{ "name": "outbox", "open": open, "reason": "3 keys wait" }],
        });
        serde_json::from_value(answer).unwrap()
    }

    #[test]
    fn a_fleet_is_as_ready_as_its_last_node() {
        let (a, b) = (node("a", true, "consul", &["a", "b"]), node("b", true, "consul", &["a", "b"]));
        let ready = [&a, &b];
        assert!(in_the_way(&ready, Vec::new()).is_empty());
        let waits = node("b", false, "consul", &["a", "b"]);
        assert_eq!(in_the_way(&[&a, &waits], Vec::new()), ["b: 3 keys wait"]);
        let apart = node("b", true, "memberlist", &["a", "b"]);
        assert_eq!(in_the_way(&[&a, &apart], Vec::new()), ["the nodes read different stores: a / b"]);
        let knows_more = node("a", true, "consul", &["a", "b", "c"]);
        assert_eq!(not_asked(&[&knows_more, &b]).as_deref(), Some("c"));
        assert_eq!(not_asked(&ready), None);
        assert_eq!(in_the_way(&ready, vec!["no answer".to_owned()]), ["no answer"]);
        assert!(warnings(&ready).is_empty());
        let mut near = b.clone();
        near.gates[0].warning = Some("near the limit of consul".to_owned());
        assert_eq!(warnings(&[&a, &near]), ["b: near the limit of consul"]);
    }
}
