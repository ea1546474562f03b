//! The wording of a ring's verdict and problems.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::unreachable::Unreachable;
use super::{
    RingFault, RingVerdict, Suspect, has_too_few_zones, majority, replicas, shards_lack_quorum, stopped_together,
};
use crate::clock::Now;
use crate::escape::shell_command;
use crate::plural::count;
use crate::ring::{InstanceState, Operation, Snapshot};
use crate::wording::{list_names, list_with, percent, rounded_duration};

/// Maximum instances named in a verdict.
const MAX_NAMED: usize = 3;

/// Describes what a starting ring waits for, and for how long.
pub(super) fn starting(snapshot: &Snapshot, waited: Duration, impact: Option<String>) -> String {
    let serves = |id: &str| snapshot.is_healthy(id, Operation::Write);
    // A READONLY instance is not on its way to ACTIVE.
    let others = snapshot.instances().iter().filter(|one| one.state != InstanceState::READONLY);
    let awaited: Vec<&str> = others.map(|one| &*one.id).filter(|id| !serves(id)).collect();
    let active = snapshot.healthy_count(Operation::Write);
    let wanted = replicas(snapshot);
    let goal = if !awaited.is_empty() {
        format!("{} to become ACTIVE", list_names(awaited.iter().copied(), awaited.len(), MAX_NAMED))
    } else if has_too_few_zones(snapshot) && active >= wanted {
        format!("instances in {}", count(wanted - snapshot.zones(), "more zone"))
    } else if active < wanted {
        format!("{} ({active} of {wanted} ACTIVE)", count(wanted - active, "more instance"))
    } else {
        "more instances to own tokens".to_owned()
    };
    let left = snapshot.options().heartbeat_timeout.saturating_sub(waited);
    let waited = rounded_duration(waited);
    let left = rounded_duration(left);
    let impact = impact.map(|impact| format!(" {impact}")).unwrap_or_default();
    format!("Starting: waiting for {goal}, for {waited} so far and up to {left} more.{impact}")
}

/// Describes the state of a ring that is not starting, and its effect on lookups. `late` lists the instances that run
/// although their heartbeats expire.
pub(super) fn running(
    verdict: &RingVerdict,
    snapshot: &Snapshot,
    unreachable: &Unreachable<'_>,
    late: &BTreeSet<Arc<str>>,
    outage: bool,
    now: Now,
    impact: Option<String>,
) -> String {
    let mut sentences = Vec::new();
    if outage {
        sentences.push("The store is unreachable or rejects heartbeats, so failures go unnoticed.".to_owned());
    }
    let are_late = are_all_late(verdict, late);
    sentences.extend(if are_late { Some(expiries(verdict)) } else { deaths(verdict, snapshot) });
    if !outage && !are_late && stopped_together(snapshot, now) {
        sentences.push("All heartbeats stopped together, so the store may be at fault.".to_owned());
    }
    let shared = shared_addresses(snapshot);
    if !unreachable.is_empty() {
        sentences.extend(unreachable_instances(unreachable));
    } else if verdict.dead_instances == 0 && (shared.is_none() || lookups_fail(verdict)) {
        sentences.extend(shortage(verdict, snapshot, outage));
    }
    sentences.extend(shared);
    let blocks_shards = shards_lack_quorum(snapshot);
    if blocks_shards {
        sentences.push("All writes to tenants' shards fail, because too many instances are read-only.".to_owned());
    }
    match (lookups_fail(verdict), outage) {
        (false, true) => sentences.push("Lookups use the last known ring.".to_owned()),
        // Omit the shares of the key space here, because they would wrongly suggest that writes work.
        (false, false) if blocks_shards || !unreachable.is_empty() => {}
        _ => sentences.extend(impact),
    }
    sentences.join(" ")
}

fn unreachable_instances(Unreachable { silent, sending }: &Unreachable<'_>) -> Vec<String> {
    let names = |ids: &[&str]| list_names(ids.iter().copied(), ids.len(), MAX_NAMED);
    let mut sentences = Vec::new();
    if !sending.is_empty() {
        sentences.push(format!("Gossip cannot reach {}, whose heartbeats still arrive.", names(sending)));
    }
    if !silent.is_empty() {
        sentences.push(format!("Gossip has declared {} dead, unless this node is cut off.", names(silent)));
    }
    let instances = if silent.len() + sending.len() == 1 { "that instance" } else { "those instances" };
    sentences.push(format!("Lookups still return {instances}, so requests may fail."));
    sentences
}

fn shared_addresses(snapshot: &Snapshot) -> Option<String> {
    let groups = snapshot.shared_addresses();
    let clauses = groups.iter().map(|group| {
        let names = list_names(group.iter().map(|one| &*one.id), group.len(), MAX_NAMED);
        format!("{names} have the same address, {}, and count as one instance", group[0].addr)
    });
    (!groups.is_empty()).then(|| list_with("; ", clauses, MAX_NAMED) + ".")
}

fn lookups_fail(verdict: &RingVerdict) -> bool {
    verdict.unwritable > 0.0 || verdict.unreadable > 0.0
}

/// Returns whether instances look dead, but all of them are only late.
fn are_all_late(verdict: &RingVerdict, late: &BTreeSet<Arc<str>>) -> bool {
    !verdict.dead.is_empty() && verdict.dead.iter().all(|one| late.contains(&*one.id))
}

fn expiries(verdict: &RingVerdict) -> String {
    let names = list_names(verdict.dead.iter().map(|one| &*one.id), verdict.dead_instances, MAX_NAMED);
    format!("The heartbeats of {names} keep arriving, but too late.")
}

fn deaths(verdict: &RingVerdict, snapshot: &Snapshot) -> Option<String> {
    let latest = verdict.dead.first()?.dead_for_s.map(|seconds| rounded_duration(Duration::from_secs(seconds)));
    let names = list_names(verdict.dead.iter().map(|one| &*one.id), verdict.dead_instances, MAX_NAMED);
    let stopped = snapshot.heartbeats().all(|(one, last)| last.fresh || one.state == InstanceState::Leaving);
    Some(match (verdict.dead_instances, latest) {
        (1, Some(time)) if stopped => format!("{names} stopped {time} ago."),
        (_, Some(time)) if stopped => format!("{names} stopped at least {time} ago."),
        (1, Some(time)) => format!("{names} has been dead for {time}."),
        (1, None) => format!("{names} counts as dead, because its heartbeat has an invalid time."),
        (_, Some(time)) => format!("{names} have been dead for at least {time}."),
        (_, None) => format!("{names} count as dead."),
    })
}

/// Describes a ring without dead instances.
fn shortage(verdict: &RingVerdict, snapshot: &Snapshot, outage: bool) -> Option<String> {
    let changing = || snapshot.instances().iter().filter(|one| one.state != InstanceState::Active);
    let owners = snapshot.counts().with_tokens;
    let replicas = replicas(snapshot);
    let is_short = lookups_fail(verdict) || (verdict.at_risk > 0.0 && replicas > 2);
    Some(match (changing().next(), changing().count()) {
        _ if verdict.instances == 0 => "The ring is empty.".to_owned(),
        _ if outage => return None,
        (Some(one), 1) => format!("{} is {}.", one.id, one.state),
        (Some(_), all) => format!("{} are not ACTIVE.", list_names(changing().map(|one| &*one.id), all, MAX_NAMED)),
        _ if is_short && has_too_few_zones(snapshot) => {
            format!("The ring has only {} for {replicas} replicas.", count(snapshot.zones(), "zone"))
        }
        _ if is_short && owners < replicas => {
            format!("The ring has only {} with tokens for {}.", count(owners, "instance"), count(replicas, "replica"))
        }
        _ if is_short => format!("Too few instances or zones own tokens for {}.", count(replicas, "replica")),
        _ if verdict.instances == 1 => "The only instance is alive.".to_owned(),
        _ => format!("All {} instances are alive.", verdict.instances),
    })
}

/// Describes the effect on writes and reads. With concerns about the data, it does not claim that either work.
pub(super) fn impact(verdict: &RingVerdict, snapshot: &Snapshot, has_concerns: bool) -> Option<String> {
    let RingVerdict { unwritable, unreadable, at_risk, .. } = *verdict;
    let failure = if verdict.dead_instances > 0 { "one more failure" } else { "one failure" };
    if has_concerns && !lookups_fail(verdict) {
        return None;
    }
    Some(match (unwritable > 0.0 || has_concerns, unreadable > 0.0 || has_concerns) {
        _ if unwritable.min(unreadable) >= 1.0 => "All lookups for writes and reads fail.".to_owned(),
        (true, true) => {
            format!("Ring lookups fail for {} of writes and {} of reads.", percent(unwritable), percent(unreadable))
        }
        (true, false) => format!("Reads work, but ring lookups fail for {} of writes.", percent(unwritable)),
        (false, true) => format!("Writes work, but ring lookups fail for {} of reads.", percent(unreadable)),
        _ if snapshot.counts().with_tokens == 0 => "A partition ring places the keys.".to_owned(),
        _ if at_risk >= 1.0 => format!("Writes work; {failure} stops 100 % of them."),
        _ if at_risk > 0.0 => format!("Writes work; {failure} stops up to {} of them.", percent(at_risk)),
        _ => format!("Writes work, and would survive {failure}."),
    })
}

/// Returns the text of a problem: the fault, its effect and the remedy. `key` is the ring's key in the store.
pub(super) fn problem(
    fault: RingFault,
    verdict: &RingVerdict,
    snapshot: &Snapshot,
    key: &str,
    suspect: Suspect,
    late: &BTreeSet<Arc<str>>,
) -> String {
    let summary = &verdict.summary;
    let replicas = replicas(snapshot);
    let needed = majority(snapshot);
    let forget = |arguments: &[&str]| shell_command("annulus ring forget", arguments);
    let remedy = match (fault, verdict.dead.as_slice()) {
        (RingFault::SharedAddress, _) => "Set node.address on each node to its own address".to_owned(),
        (RingFault::Degraded, _) | (_, [_, ..]) if suspect == Suspect::OwnAddress => {
            "The instances may be running. Fix this node's advertised address first".to_owned()
        }
        (RingFault::Degraded, _) | (_, [_, ..]) if suspect == Suspect::OwnNetwork => {
            "The instances may be running. This node misses updates, so check its network and the MTU first".to_owned()
        }
        _ if suspect == Suspect::EtcdEndpoints => {
            "The instances may be running in another etcd cluster. Fix kv.etcd.endpoints first".to_owned()
        }
        _ if are_all_late(verdict, late) => "Compare the nodes' clocks and heartbeat settings".to_owned(),
        _ if suspect == Suspect::Store => {
            "The instances may be running. Check that the store accepts writes and that its updates reach this node"
                .to_owned()
        }
        _ if shards_lack_quorum(snapshot) => "Make more instances writable, or add instances".to_owned(),
        (RingFault::TooFewInstances | RingFault::Failing, [])
            if snapshot.instances().iter().any(|one| one.state == InstanceState::READONLY) =>
        {
            "Make READONLY instances ACTIVE again, or add instances".to_owned()
        }
        (RingFault::TooFewInstances, []) if suspect == Suspect::Seeds => {
            "Start more instances, or lower replication_factor. If the instances are running, this node has not joined \
             them: check its seeds in memberlist.join_members"
                .to_owned()
        }
        (RingFault::TooFewInstances, []) => format!(
            "Start more instances, or lower replication_factor. If the instances are running, check that they use the \
             ring key {key:?} (kv.prefix and rings[].key)"
        ),
        (RingFault::Degraded, []) if suspect == Suspect::Inbound => {
            "Check the firewall, the advertised address and the encryption keys of each unreachable node".to_owned()
        }
        (RingFault::Degraded, []) => "Restart the dead instances. If they are running, check the network".to_owned(),
        (_, []) => "Add ACTIVE instances or zones, and let fewer instances join or leave at a time".to_owned(),
        (_, [one]) => format!("Restart it. If it will not return, run `{}`", forget(&[&verdict.ring, &one.id])),
        // `--unhealthy` would also remove the late instances.
        (_, dead) if dead.iter().any(|one| late.contains(&*one.id)) => {
            let crashed: Vec<&str> = dead.iter().map(|one| &*one.id).filter(|id| !late.contains(*id)).collect();
            let names = list_names(crashed.iter().copied(), crashed.len(), MAX_NAMED);
            format!("Restart or forget only {names}. The others are running, but their heartbeats are late")
        }
        _ => format!(
            "Restart them. If they will not return, run `{}`",
            shell_command("annulus ring forget --unhealthy", &[&verdict.ring])
        ),
    };
    match fault {
        RingFault::Degraded | RingFault::Failing | RingFault::SharedAddress => format!("{summary} {remedy}"),
        RingFault::TooFewInstances => format!(
            "{} of {} instances are healthy, and a lookup needs {needed} (replication_factor {replicas}). {summary} \
             {remedy}",
            snapshot.healthy_count(Operation::Write),
            verdict.instances
        ),
        RingFault::TooFewZones => {
            let effect = match snapshot.zones() < needed {
                true => "every lookup fails",
                false => "a single instance failure makes lookups of its keys fail",
            };
            format!(
                "the ring has only {} for {replicas} replicas. Each replica needs its own zone and {needed} must be \
                 healthy, so {effect}. Add instances in more zones, or lower replication_factor",
                count(snapshot.zones(), "zone")
            )
        }
    }
}
