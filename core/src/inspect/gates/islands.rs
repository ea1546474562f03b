//! The gate `islands`, which finds a split of the gossip cluster.
//!
//! Unlike `members`, it reports only processes and seeds that are running, and it also blocks a rollback: each side of
//! a split mirrors its own ring over the other side's.

use std::collections::BTreeMap;

use super::members::{cut_off, gossiping};
use crate::inspect::check::{Check, group, list_labels, list_names};
use crate::inspect::fleet::{Fleet, Node};
use crate::inspect::input::SeedResponse;
use crate::inspect::report::GateReport;
use crate::inspect::stage::Stage;
use crate::migration::GateState::Closed;
use crate::migration::gates::ISLANDS;
use crate::plural::counted;

const SEED_REMEDY: &str =
    "compare the labels and TLS settings. If a seed belongs to another cluster, remove it from join_members";

pub(super) fn evaluate(fleet: &Fleet<'_>) -> Option<GateReport> {
    let mut check = Check::of_fleet(ISLANDS);
    if fleet.nodes.is_empty() || !fleet.has_reached(Stage::Wired) {
        let labels = conflicting_labels(&fleet.nodes)?;
        check.note(format!("these labels would split gossip: {}. Correct them in this step", list_labels(&labels)));
        return Some(check.finish("the migrating rings do not use gossip yet"));
    }
    let nodes = gossiping(fleet);
    if let Some(labels) = conflicting_labels(&nodes) {
        check.blame_labels("gossip is split, because processes reject each other's labels", &labels);
    } else {
        check.blame(Closed, cut_off(fleet), |count, list| {
            let subject = counted(count, "running process is", "running processes are");
            format!("{subject} cut off from the gossip cluster: {list}. Check join_members and the network")
        });
    }
    check_seeds(&mut check, fleet);
    check_rejoin(&mut check, &nodes);
    Some(check.finish("no process or seed is known to be cut off"))
}

/// Returns the processes by label, if one of them rejects the label of another.
fn conflicting_labels<'a>(nodes: &[Node<'a>]) -> Option<BTreeMap<&'a str, Vec<&'a str>>> {
    let labels =
        group(nodes.iter().map(|node| (node.process.gossip.label.as_deref().unwrap_or_default(), node.name())));
    (labels.len() > 1 && nodes.iter().any(|node| !node.process.gossip.verification_disabled)).then_some(labels)
}

fn check_seeds(check: &mut Check<'_>, fleet: &Fleet<'_>) {
    let mut outside = Vec::new();
    let mut unchecked = Vec::new();
    for (address, response) in fleet.seeds {
        match response {
            SeedResponse::Members(peers) if fleet.has_any_member(peers) => {}
            SeedResponse::Members(_) | SeedResponse::Rejected => outside.push(address.as_str()),
            SeedResponse::Unreachable | SeedResponse::Skipped => unchecked.push(address.as_str()),
        }
    }
    if !outside.is_empty() {
        // The fault may be on either side, so the seeds are not blamed.
        let subject = counted(outside.len(), "seed responds but is", "seeds respond but are");
        let label = fleet.members.map_or("", |members| members.label.as_str());
        check
            .fail(Closed, format!("{subject} not in the gossip cluster with label {label:?}: {}", list_names(outside)));
        check.fail(Closed, SEED_REMEDY.to_owned());
    }
    check.warn(unchecked, |count, list| {
        format!("{} down or could not be checked from here: {list}", counted(count, "seed is", "seeds are"))
    });
}

fn check_rejoin(check: &mut Check<'_>, nodes: &[Node<'_>]) {
    let affected = nodes.iter().filter(|node| node.process.gossip.never_rejoins).map(|node| node.name());
    check.warn(affected, |count, list| {
        let scope = if count == nodes.len() { String::new() } else { format!(" on {list}") };
        format!(
            "memberlist.rejoin_interval is 0{scope}, so an evicted member stays out until it restarts. Set it to 1m"
        )
    });
}
