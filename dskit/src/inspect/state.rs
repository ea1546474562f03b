//! Reports the state of a fleet: its stages, rings and processes, and the verdict of a set of gates.

use std::collections::{BTreeMap, BTreeSet};

use super::check::position;
use super::fleet::{Fleet, RingView, Stages};
use super::report::{GateReport, ProcessReport, Report, RingReport, Safety};
use super::stage::Stage;
use annulus_core::cold::{ColdSort as _, CollectMap as _};
use annulus_core::migration::{GateState, millis};

/// The summary of a fleet whose stage is not known.
pub(super) const UNKNOWN_STAGE: &str = "The stage of the fleet is not known.";

impl Report {
    /// Returns the fleet's state and the verdict of these gates, without a summary, a step or changes.
    pub(super) fn without_advice(fleet: &Fleet<'_>, mut gates: Vec<GateReport>) -> Self {
        gates.cold_sort_by_key(position);
        let verdict = match Safety::of(gates.iter()) {
            // No override can make a step safe that is not known.
            Safety::Safe if fleet.stages.is_none() => Safety::Unknown,
            verdict => verdict,
        };
        let decisive = if verdict == Safety::Unsafe { GateState::Closed } else { GateState::Unknown };
        let blame: BTreeSet<_> =
            gates.iter().filter(|gate| gate.blocks() && gate.state == decisive).flat_map(|gate| &gate.blame).collect();
        Self {
            verdict,
            stage: fleet.stages.map(|stages| stages.low),
            moving_to: fleet.stages.and_then(Stages::moving_to),
            inferred: fleet.rings.iter().any(|ring| ring.counts && ring.users.is_empty()),
            rolling_back: false,
            step: None,
            summary: String::new(),
            blame: blame.into_iter().cloned().collect(),
            rings: fleet.rings.iter().map(RingReport::of).collect(),
            processes: processes(fleet),
            label: None,
            changes: Vec::new(),
            remedy: false,
            rollback: None,
            observed_ms: millis(fleet.rings.iter().map(|ring| ring.log.observed()).max().unwrap_or_default()),
            gates,
        }
    }
}

impl RingReport {
    fn of(ring: &RingView<'_>) -> Self {
        let is_counted = |id: &str| !ring.log.is_partition_ring || id.starts_with("partition-");
        Self {
            name: ring.name.to_owned(),
            key: ring.key.to_owned(),
            stage: ring.stages.map(|stages| stages.low),
            moving_to: ring.stages.and_then(Stages::moving_to),
            instances: ring.primary_value().map(|value| value.live().filter(|(id, _)| is_counted(id)).count()),
        }
    }
}

fn processes(fleet: &Fleet<'_>) -> Vec<ProcessReport> {
    let nodes = fleet.nodes.iter().map(|node| (node.url, *node)).collect_map();
    let mut stages = BTreeMap::<&str, Option<Stage>>::new();
    for user in fleet.users() {
        let lowest = stages.entry(user.node.url).or_insert(Some(Stage::Finished));
        *lowest = (*lowest).min(user.stage.ok());
    }
    let mut reports = Vec::new();
    for (url, endpoint) in fleet.endpoints {
        let node = nodes.get(url.as_str());
        reports.push(ProcessReport {
            url: url.clone(),
            program: node.map(|node| node.process.program),
            instance: node.and_then(|node| node.instance()).map(str::to_owned),
            stage: stages.get(url.as_str()).copied().flatten(),
            in_fleet: true,
            error: endpoint.error().map(str::to_owned),
        });
    }
    for node in &fleet.outsiders {
        let stages = node.rings().map(|ring| Stage::of(node.process, ring, node.endpoint.metrics()).ok());
        reports.push(ProcessReport {
            url: node.url.to_owned(),
            program: Some(node.process.program),
            instance: node.instance().map(str::to_owned),
            stage: stages.min().flatten(),
            in_fleet: false,
            error: node.endpoint.error().map(str::to_owned),
        });
    }
    reports
}
