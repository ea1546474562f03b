//! The gates that match instances, processes and gossip members to each other: `members` and `others`.

use std::collections::{BTreeMap, BTreeSet};

use crate::cold::CollectMap as _;
use crate::inspect::check::Check;
use crate::inspect::fleet::{Fleet, Node, RingView};
use crate::inspect::inspection::Members;
use crate::inspect::report::GateReport;
use crate::inspect::stage::Stage;
use crate::migration::GateState::{Closed, Unknown};
use crate::migration::gates::{MEMBERS, OTHERS};
use crate::migration::{Match, Objection, Peer, live_entry, match_instances};
use crate::plural::counted;
use crate::ring::fleet::without_random_suffix;

/// The remedy for instances and members that were not queried.
const ADD_URLS: &str = "Add their URLs, or check their configuration and use --override others=REASON";

/// The remedy for a process that has two gossip members.
const WAIT: &str = "A process that was killed keeps its old gossip name for a minute or two. Wait, and inspect again";

/// An instance or a process that should have a gossip member.
struct Candidate<'a> {
    /// The name under which it is blamed.
    name: &'a str,
    /// The expected name of its member.
    member: &'a str,
    addr: &'a str,
}

/// The gossip members that belong to no live instance and to no process that is expected to gossip.
#[derive(Default)]
struct Attribution<'a> {
    /// The queried processes that have such a member, for example because they use a ring that is not known.
    unexpected: Vec<Node<'a>>,
    /// The names of the queried processes that have a second member, with another random suffix.
    restarted: Vec<&'a str>,
    /// The names of the remaining members.
    unmatched: Vec<&'a str>,
}

impl<'a> Candidate<'a> {
    fn of(node: &Node<'a>) -> Self {
        Self { name: node.url, member: node.process.gossip.node_name.as_str(), addr: node.authority() }
    }
}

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

/// Returns the queried processes that run memberlist, according to their rings or to the list of members.
pub(in crate::inspect) fn gossiping<'a>(fleet: &Fleet<'a>) -> Vec<Node<'a>> {
    let expected = fleet.nodes.iter().copied().filter(|node| node.gossips());
    expected.chain(attribute(fleet).unwrap_or_default().unexpected).collect()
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

/// Matches the members to instances and processes. Returns `None` if the members are unknown.
fn attribute<'a>(fleet: &Fleet<'a>) -> Option<Attribution<'a>> {
    let peers = fleet.members?.latest.as_ref().ok()?;
    let mut names: BTreeSet<_> = peers.iter().map(|peer| peer.name.as_str()).collect();
    for candidates in fleet.rings.iter().map(instances).chain([readers(fleet)]) {
        for found in matches(&candidates, peers) {
            if let Match::Member(peer) = found {
                names.remove(peer.name.as_str());
            }
        }
    }
    let rest: Vec<_> = peers.iter().filter(|peer| names.contains(peer.name.as_str())).cloned().collect();
    let is_possible = |node: &Node<'a>| !node.gossips() && node.instance().is_none() && node.process.mentions_gossip();
    let possible: Vec<_> = fleet.nodes.iter().copied().filter(is_possible).collect();
    let candidates: Vec<_> = possible.iter().map(Candidate::of).collect();
    let mut unexpected = Vec::new();
    for (node, found) in possible.into_iter().zip(matches(&candidates, &rest)) {
        if let Match::Member(peer) = found {
            names.remove(peer.name.as_str());
            unexpected.push(node);
        }
    }
    let matched = peers.iter().map(|peer| peer.name.as_str()).filter(|name| !names.contains(name));
    let stems: BTreeSet<_> = matched.filter_map(without_random_suffix).collect();
    let queried: BTreeMap<_, _> =
        fleet.nodes.iter().map(|node| (node.process.gossip.node_name.as_str(), node.name())).collect_map();
    let mut attribution = Attribution { unexpected, ..Attribution::default() };
    for name in names {
        match without_random_suffix(name)
            .filter(|stem| stems.contains(stem))
            .and_then(|stem| queried.get(stem).copied())
        {
            Some(process) => attribution.restarted.push(process),
            None => attribution.unmatched.push(name),
        }
    }
    Some(attribution)
}

/// Returns a ring's live instances. The member of a queried instance is expected under its configured name.
fn instances<'a>(ring: &RingView<'a>) -> Vec<Candidate<'a>> {
    let names: BTreeMap<_, _> = ring
        .users
        .iter()
        .filter_map(|user| Some((user.ring.instance_id.as_deref()?, user.node.process.gossip.node_name.as_str())))
        .filter(|(_, member)| !member.is_empty())
        .collect();
    let candidate =
        |&(id, addr): &(&'a str, &'a str)| Candidate { name: id, member: names.get(id).copied().unwrap_or(id), addr };
    ring.instances().iter().map(candidate).collect()
}

/// Returns the processes that gossip but register in no ring. A process given under two URLs appears once.
fn readers<'a>(fleet: &Fleet<'a>) -> Vec<Candidate<'a>> {
    let mut seen = BTreeSet::new();
    let readers = fleet.nodes.iter().filter(|node| node.gossips() && node.instance().is_none());
    readers.map(Candidate::of).filter(|one| one.member.is_empty() || seen.insert(one.member)).collect()
}

fn matches<'p>(candidates: &[Candidate<'_>], peers: &'p [Peer]) -> Vec<Match<'p>> {
    let pairs: Vec<_> = candidates.iter().map(|one| (one.member, one.addr)).collect();
    match_instances(&pairs, peers)
}

/// Returns the required candidates that have no member, and those whose member is ambiguous. A member in the previous
/// list also counts, because an instance may leave between the reads of its ring and of the members.
fn unmatched<'a>(
    candidates: &[Candidate<'a>],
    latest: &[Peer],
    previous: &[Peer],
    is_required: impl Fn(&Candidate<'a>) -> bool,
) -> (Vec<&'a str>, Vec<&'a str>) {
    let mut missing = Vec::new();
    let mut ambiguous = Vec::new();
    let found = matches(candidates, latest).into_iter().zip(matches(candidates, previous));
    for (candidate, found) in candidates.iter().zip(found).filter(|(candidate, _)| is_required(candidate)) {
        match found {
            (Match::Member(_), _) | (_, Match::Member(_)) => {}
            (Match::Missing, _) => missing.push(candidate.name),
            (Match::Ambiguous, _) => ambiguous.push(candidate.name),
        }
    }
    (missing, ambiguous)
}
