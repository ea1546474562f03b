//! The gates on the gossip members of instances and processes: `members` and `others`.

use std::collections::{BTreeMap, BTreeSet};

use crate::inspect::check::Check;
use crate::inspect::fleet::{Fleet, RingView};
use crate::inspect::inspection::Members;
use crate::inspect::matching::{Attribution, Candidate, attribute, instances, readers, unmatched};
use crate::inspect::report::GateReport;
use crate::inspect::stage::Stage;
use annulus_core::migration::GateState::{Closed, Unknown};
use annulus_core::migration::gate_table::{MEMBERS, OTHERS};
use annulus_core::migration::{Objection, live_entry};
use annulus_core::plural::counted;

/// The remedy for instances and members that were not queried.
const ADD_URLS: &str = "Add their URLs, or check their configuration and use --override others=REASON";

/// The remedy for a process that has two gossip members.
const WAIT: &str = "A process that was killed keeps its old gossip name for a minute or two. Wait, and inspect again";

pub(super) fn evaluate(fleet: &Fleet<'_>) -> Vec<GateReport> {
    let mut gates = Vec::new();
    for ring in &fleet.rings {
        if ring.stages.is_some_and(|stages| stages.high >= Stage::Wired) && !ring.instances().is_empty() {
            gates.extend(fleet.members.and_then(|members| instances_are_members(ring, members)));
        }
        gates.push(unchecked_instances(fleet, ring));
    }
    if fleet.has_reached(Stage::Wired) {
        gates.push(readers_are_members(fleet));
    }
    if fleet.has_reached(Stage::Dual) && !fleet.nodes.is_empty() {
        let mut check = Check::of_fleet(OTHERS);
        let Attribution { restarted, unmatched, .. } = attribute(fleet).unwrap_or_default();
        check.blame(Unknown, restarted, |_, list| {
            format!("gossip lists {list} more than once. {WAIT}. A name that remains may belong to another cluster")
        });
        check.blame(Unknown, unmatched, |members, list| {
            let subject = counted(members, "gossip member was", "gossip members were");
            format!("{subject} not queried, and may read a ring or belong to another cluster: {list}. {ADD_URLS}")
        });
        gates.push(check.finish("every gossip member is accounted for"));
    }
    gates
}

/// Returns the remedy if a gossip member or a live instance belongs to no process whose responses are complete.
/// With an override of `others`, only the added processes must have responded.
pub(in crate::inspect) fn remedy_for_unqueried(fleet: &Fleet<'_>, overrides: &[&str]) -> Option<&'static str> {
    if fleet.endpoints.values().any(|endpoint| endpoint.error().is_some()) {
        return Some("Make every process readable, or leave out those of another cluster");
    }
    if overrides.contains(&OTHERS) {
        return None;
    }
    let is_complete = fleet.rings.iter().all(|ring| ring.primary_value().is_some() && ring.unchecked().is_empty());
    match attribute(fleet) {
        Some(members) if is_complete && members.unmatched.is_empty() => (!members.restarted.is_empty()).then_some(WAIT),
        _ => Some("Add the URLs of all gossip members, or use --override others=REASON if the rest are not yours"),
    }
}

/// Returns the processes that responded throughout the observation and should gossip, but have no member.
pub(super) fn cut_off<'a>(fleet: &Fleet<'a>) -> Vec<&'a str> {
    let Some(Members { latest: Ok(latest), previous, .. }) = fleet.members else { return Vec::new() };
    let mut candidates = BTreeMap::new();
    for node in fleet.nodes.iter().filter(|node| node.gossips() && node.endpoint.error().is_none()) {
        let mut candidate = Candidate { name: node.name(), ..Candidate::of(node) };
        if let Some(id) = node.instance() {
            let entry = fleet.rings.iter().flat_map(RingView::values).find_map(|value| live_entry(value, id));
            candidate.addr = entry.map_or(candidate.addr, |entry| &*entry.addr);
            if candidate.member.is_empty() {
                candidate.member = id;
            }
        }
        candidates.insert(candidate.member, candidate);
    }
    let candidates: Vec<_> = candidates.into_values().collect();
    let (missing, _) = unmatched(&candidates, latest, previous, |one| !one.member.is_empty());
    missing
}

fn instances_are_members<'a>(ring: &RingView<'a>, members: &Members) -> Option<GateReport> {
    let mut check = Check::of_ring(MEMBERS, ring);
    let latest = members.latest.as_ref().ok()?;
    let log = ring.log.store(ring.primary);
    // The member of an instance that has just joined may not have spread yet.
    let (missing, ambiguous) = unmatched(&instances(ring), latest, &members.previous, |one| !log.is_new(one.name));
    check.blame(Closed, missing, |instances, such_as| Objection::NotMembers { instances, such_as }.to_string());
    check
        .blame(Unknown, ambiguous, |instances, such_as| Objection::MembersAmbiguous { instances, such_as }.to_string());
    Some(check.finish("every live instance is a gossip member"))
}

fn readers_are_members(fleet: &Fleet<'_>) -> GateReport {
    let mut check = Check::of_fleet(MEMBERS);
    let Some((Ok(latest), previous)) = fleet.members.map(|members| (&members.latest, &members.previous)) else {
        let error = fleet.members.and_then(|members| members.latest.as_ref().err());
        check.fail(
            Unknown,
            format!("the gossip members could not be listed: {}", error.map_or("no sample was taken", String::as_str)),
        );
        return check.finish("");
    };
    let readers = readers(fleet);
    // Without its member's name, a process behind a proxy or a port forward cannot be matched.
    let nameless: BTreeSet<_> = readers.iter().filter(|one| one.member.is_empty()).map(|one| one.name).collect();
    let (missing, ambiguous) = unmatched(&readers, latest, previous, |_| true);
    let (unsure, missing): (Vec<_>, Vec<_>) = missing.into_iter().partition(|name| nameless.contains(name));
    check.blame(Closed, missing, |processes, list| {
        format!("{} not in the gossip cluster: {list}", counted(processes, "wired process is", "wired processes are"))
    });
    check.blame(Unknown, ambiguous.into_iter().chain(unsure), |_, list| {
        format!(
            "no gossip member matches {list} by name or address. Set memberlist.node_name, or use the member's IP \
             address in the URL"
        )
    });
    check.finish(format!("the gossip cluster has {}", counted(latest.len(), "live member", "live members")))
}

fn unchecked_instances<'a>(fleet: &Fleet<'a>, ring: &RingView<'a>) -> GateReport {
    let mut check = Check::of_ring(OTHERS, ring);
    let ids = ring.unchecked().into_iter().map(|(id, _)| id);
    let subject = |instances: usize| counted(instances, "live instance was", "live instances were");
    if ring.users.is_empty() {
        let reason = "no process of this ring was queried, and the stores do not show a process's settings";
        check.fail(Unknown, format!("{reason}. {ADD_URLS}"));
    } else if fleet.has_reached(Stage::Dual) {
        check.blame(Unknown, ids, |instances, list| {
            format!("{} not queried, and may be at another stage: {list}. {ADD_URLS}", subject(instances))
        });
    } else {
        // Wiring and mirroring do not change what any process reads, so a process that misses them harms no other.
        check.warn(ids, |instances, list| {
            format!("{} not queried: {list}. The flip needs their URLs", subject(instances))
        });
    }
    check.finish("every instance that this step depends on was queried")
}
