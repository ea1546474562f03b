//! Checks that preflight, a dry run and the guided step give one verdict on a flip.

use std::collections::{BTreeMap, BTreeSet};

use annulus::migration::{Blocker, Stage};
use annulus::node::Preflight;
use annulus_core::guide::StepCheck;
use anyhow::{Result, ensure};

use crate::SECOND;
use crate::fleet::{Method, NODES};
use crate::world::World;

/// Fails if the verdicts disagree for a second per node. An acknowledgement lags behind its node's gates for less than
/// a second, but the nodes' gates can change one after another.
pub(crate) fn check(world: &World) -> Result<()> {
    let compare = || world.fleet.cluster.run(compare(world));
    for _ in 0..10 * NODES {
        if compare().is_ok() {
            return Ok(());
        }
        world.fleet.cluster.advance(SECOND / 10);
    }
    compare()
}

async fn compare(world: &World) -> Result<()> {
    let nodes: Vec<_> = world.fleet.nodes().filter_map(|node| node.preflight()).collect();
    let preflight = Preflight::verdict(&Vec::from_iter(&nodes), &[]).blockers;
    let is_guided = world.setup.method == Method::Guided;
    for node in nodes.iter().filter(|node| node.stage < Stage::Flipped) {
        ensure!(node.safe == preflight.iter().all(|one| one.node.as_ref() != Some(&node.node)), "{node:?}");
        ensure!(node.gates.iter().any(|gate| gate.name == "steady") == is_guided, "guided gates: {node:?}");
    }
    // Take each acknowledgement from its own node, so that gossip does not delay the evidence.
    let mut fleets = Vec::new();
    let mut acks = BTreeMap::new();
    for node in world.fleet.nodes() {
        let Some(status) = node.guide_status().await else { return Ok(()) };
        let Some(ack) = status.fleet.nodes.get(&status.node).cloned().flatten() else { return Ok(()) };
        acks.insert(status.node, ack);
        fleets.push(status.fleet);
    }
    let way: &[Stage] = match Some(nodes[0].stage).filter(|stage| nodes.iter().all(|node| node.stage == *stage)) {
        Some(Stage::Dual) => &[Stage::Dual, Stage::Shadow, Stage::Flipped],
        Some(Stage::Shadow) => &[Stage::Shadow, Stage::Flipped],
        _ => return Ok(()),
    };
    let stores = (nodes[0].primary, nodes[0].to);
    let mut step = Vec::new();
    for fleet in &mut fleets {
        fleet.nodes.iter_mut().for_each(|(node, ack)| *ack = acks.get(node).cloned());
        step.extend(StepCheck { fleet, stores, overrides: &BTreeMap::new() }.preview(None, way).blockers);
    }
    let gates = |blockers: &[Blocker]| blockers.iter().map(|one| one.gate.clone()).collect::<BTreeSet<_>>();
    let agree = if way[0] == Stage::Dual {
        gates(&step).is_subset(&gates(&preflight))
    } else {
        gates(&step) == gates(&preflight)
    };
    ensure!(agree, "preflight is blocked by {preflight:?}, but the step by {step:?}");
    world.oracle.lock().count(format!(
        "one verdict at {}: {}",
        way[0],
        if step.is_empty() { "safe" } else { "blocked" }
    ));
    Ok(())
}
