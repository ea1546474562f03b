//! The gate `islands`, which finds a split of the gossip cluster.
//!
//! Unlike `members`, it reports only processes and seeds that are running, and it also blocks a rollback: each side of
//! a split mirrors its own ring over the other side's.

use std::collections::BTreeMap;

use super::members::cut_off;
use crate::inspect::admission::Admission;
use crate::inspect::check::{Check, group, list_labels, list_names};
use crate::inspect::fleet::{Fleet, Node};
use crate::inspect::matching::gossiping;
use crate::inspect::report::GateReport;
use crate::inspect::seeds::Seeds;
use crate::inspect::stage::Stage;
use annulus_core::migration::GateState::{Closed, Unknown};
use annulus_core::migration::gate_table::ISLANDS;
use annulus_core::plural::counted;

const SEED_REMEDY: &str =
    "if a seed belongs to another cluster, remove it from join_members. If it is yours, add its URL";

const REJECTED: &str = "the cause may be another label, other TLS settings, or a sidecar in front of a process that does \
    not gossip. With that process's URL or --http-port, a sidecar does not block";

pub(super) fn evaluate(fleet: &Fleet<'_>) -> Option<GateReport> {
    let seeds = Seeds::of(fleet);
    if fleet.nodes.is_empty() || !fleet.has_reached(Stage::Wired) {
        return before_wiring(fleet, &seeds);
    }
    let mut check = Check::of_fleet(ISLANDS);
    let nodes = gossiping(fleet);
    if let Some(labels) = conflicting_labels(&nodes) {
        check.blame_labels("gossip is split, because processes reject each other's labels", &labels);
    } else {
        check.blame(Closed, cut_off(fleet), |count, list| {
            let subject = counted(count, "running process is", "running processes are");
            format!("{subject} cut off from the gossip cluster: {list}. Check join_members and the network")
        });
        check_unwired(&mut check, fleet);
    }
    check_outsiders(&mut check, fleet, &nodes, &seeds);
    check_seeds(&mut check, &seeds);
    check_rejoin(&mut check, &nodes);
    Some(check.finish("no process or seed is known to be cut off"))
}

/// Reports the settings that would split gossip, or join another cluster, when the first step restarts the processes.
fn before_wiring(fleet: &Fleet<'_>, seeds: &Seeds<'_>) -> Option<GateReport> {
    let mut check = Check::of_fleet(ISLANDS);
    if let Some(labels) = conflicting_labels(&fleet.nodes) {
        check.note(format!("these labels would split gossip: {}. Correct them in this step", list_labels(&labels)));
    }
    if seeds.unknown_seeds().any(|seed| seed.accepted) || !seeds.over_limit.is_empty() {
        check_seeds(&mut check, seeds);
    }
    Some(check.finish("the migrating rings do not use gossip yet")).filter(|gate| !gate.messages.is_empty())
}

fn by_label<'a>(nodes: &[Node<'a>]) -> BTreeMap<&'a str, Vec<&'a str>> {
    group(nodes.iter().map(|node| (node.process.gossip.sent_label(), node.name())))
}

/// Returns the processes by label, if one of them rejects the label of another.
fn conflicting_labels<'a>(nodes: &[Node<'a>]) -> Option<BTreeMap<&'a str, Vec<&'a str>>> {
    let labels = by_label(nodes);
    (labels.len() > 1 && nodes.iter().any(|node| !node.process.gossip.verification_disabled)).then_some(labels)
}

/// Names the unwired processes for which the advice has no YAML because of their labels.
fn check_unwired(check: &mut Check<'_>, fleet: &Fleet<'_>) {
    let admission = Admission::of(fleet, &[]);
    let barred = fleet.users().map(|user| user.node).filter(|node| !admission.admits(*node));
    check.warn(barred.map(Node::name), |_, list| {
        format!("{list} would be cut off once wired. First give all processes the same label")
    });
}

fn check_outsiders<'a>(check: &mut Check<'a>, fleet: &Fleet<'a>, nodes: &[Node<'a>], seeds: &Seeds<'a>) {
    let name = |outsider: &Node<'a>| fleet.outsider_name(*outsider);
    check.blame(Closed, seeds.outsiders.iter().map(name), |count, list| {
        let subject = counted(count, "process that gossips", "processes that gossip");
        let finding = format!("only a seed leads to {subject} outside the cluster: {list}");
        let own = by_label(nodes);
        let other = group(seeds.outsiders.iter().map(|node| (node.process.gossip.sent_label(), name(node))));
        if own.keys().eq(other.keys()) {
            return finding;
        }
        format!("{finding}. The labels are {} and {}", list_labels(&own), list_labels(&other))
    });
}

fn check_seeds(check: &mut Check<'_>, seeds: &Seeds<'_>) {
    // The fault may be on either side, so the seeds are not blamed.
    for (accepted, addresses) in group(seeds.outside.iter().map(|seed| (seed.accepted, seed.address))) {
        let subject = counted(addresses.len(), "seed responds but is", "seeds respond but are");
        let finding = format!("{subject} not in the fleet's gossip cluster: {}", list_names(addresses));
        if accepted {
            check.fail(Closed, format!("{finding}. The label is accepted there, so a restart would join that cluster"));
        } else {
            check.fail(Closed, finding);
            check.fail(Closed, REJECTED.to_owned());
        }
    }
    if !seeds.outside.is_empty() || !seeds.outsiders.is_empty() {
        check.fail(Closed, SEED_REMEDY.to_owned());
    }
    if !seeds.over_limit.is_empty() {
        let subject = counted(seeds.over_limit.len(), "seed was", "seeds were");
        let list = list_names(seeds.over_limit.iter().copied());
        check.fail(Unknown, format!("{subject} not checked, because too many seeds are not members: {list}"));
        check.fail(Unknown, "shorten join_members, or check these seeds and use --override islands=REASON".to_owned());
    }
    check.warn(seeds.unreachable.iter().copied(), |count, list| {
        let subject = counted(count, "seed is", "seeds are");
        format!("{subject} down, not wired or out of reach from here: {list}. --http-port finds unwired processes")
    });
    check.warn(seeds.idle.iter().copied(), |count, list| {
        let subject = counted(count, "seed accepts", "seeds accept");
        format!("{subject} connections for a process that does not gossip, as a sidecar does: {list}")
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
