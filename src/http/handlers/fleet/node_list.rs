//! Gathers the evidence for the list of all nodes: gossip members, their responses, and ring instances.

use annulus_core::ring::fleet::{ListedNode, NodeState, SeenInstance, SeenMember, list_nodes};
use annulus_core::swim::Trailer;
use annulus_core::wording::list_names;

use crate::actors::diagnostics::notices;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::http::types::{FleetNode, InstanceState, MemberState, Notice, StoreKind, Verdict};
use crate::node::{Members, Node, RingHandle};

/// Maximum nodes named in a notice.
const MAX_NAMED: usize = 3;

/// Lists every member and instance once. `verdict` supplies the dead instances of the rings that `node` lacks.
pub(super) fn list(node: &Node, results: &[FleetNode], verdict: &Verdict) -> Vec<ListedNode> {
    let rings = node.rings();
    let problems = node.problems();
    let now = node.env().now().unix_secs();
    let snapshots: Vec<_> = rings.iter().map(RingHandle::snapshot).collect();
    let outages = [ProblemCode::StoreLost, ProblemCode::PrimaryRefusesWrites].map(ProblemCode::as_str);
    let mut instances = Vec::new();
    for (ring, snapshot) in rings.iter().zip(&snapshots) {
        let outage = problems.iter().any(|one| one.subject == ring.name() && outages.contains(&&*one.code));
        let unreachable = verdict.rings.iter().find(|one| one.ring == ring.name()).map(|one| &one.unreachable);
        let is_unreachable = |id: &str| unreachable.is_some_and(|ids| ids.iter().any(|listed| listed == id));
        instances.extend(snapshot.heartbeats().map(|(one, last)| SeenInstance {
            ring: ring.name(),
            id: &one.id,
            address: &one.addr,
            state: match last.fresh {
                true if outage => NodeState::Unknown,
                true if is_unreachable(&one.id) => NodeState::Unreachable,
                true => NodeState::Alive,
                false if one.state == InstanceState::Leaving => NodeState::Stopped,
                false => NodeState::Dead,
            },
            heartbeat_age_s: u64::try_from(now.saturating_sub(last.timestamp)).ok().filter(|_| last.timestamp > 0),
        }));
    }
    let remote = verdict.rings.iter().filter(|one| rings.iter().all(|ring| ring.name() != one.ring));
    instances.extend(remote.flat_map(SeenInstance::dead_in));
    list_nodes(&seen_members(node, &node.members(), results), &instances, node.primary_store() == StoreKind::Memberlist)
}

/// Returns the result of querying the member `name`.
pub(in crate::http) fn queried<'a>(results: &'a [FleetNode], name: &str) -> Option<&'a FleetNode> {
    results.binary_search_by(|one| one.name.as_str().cmp(name)).ok().map(|at| &results[at])
}

fn seen_members<'a>(node: &'a Node, members: &'a Members, results: &'a [FleetNode]) -> Vec<SeenMember<'a>> {
    // In a fleet that is configured to send no trailer, a missing trailer does not indicate another program.
    let expects_trailer = members.find(node.gossip_name()).is_some_and(|own| own.reads_own_types());
    let others = members.list.iter().filter(|member| member.name.as_str() != node.gossip_name()).map(|member| {
        let result = queried(results, member.name.as_str());
        let summary = result.and_then(|result| result.summary.as_ref());
        let state = match member.state {
            // The node's new process is not a member yet, and so cannot be queried.
            _ if members.replaced.contains(&member.name) => NodeState::Unknown,
            MemberState::Dead => NodeState::Dead,
            _ if !member.is_live() => NodeState::Stopped,
            _ if summary.is_some() => NodeState::Responding,
            MemberState::Suspect => NodeState::Suspect,
            _ if result.is_some_and(|result| result.error.is_some()) => NodeState::Silent,
            _ if expects_trailer && Trailer::of(&member.announced).is_none() => NodeState::Foreign,
            _ => NodeState::Alive,
        };
        let id = summary.map(|summary| summary.node.as_str());
        let ip = member.addr.to_ip().map(|ip| ip.to_canonical());
        SeenMember { name: member.name.as_str(), id, ip, state }
    });
    others
        .chain([SeenMember { name: node.id(), id: Some(node.id()), ip: None, state: NodeState::Responding }])
        .collect()
}

/// Returns a notice about the running nodes whose ring settings are unknown.
pub(super) fn unchecked_settings(node: &Node, listed: &[ListedNode]) -> Option<Notice> {
    let members = node.members();
    let settings = |one: &ListedNode| Trailer::of(&members.find(one.member.as_ref()?)?.announced)?.ring_settings;
    let is_running = |one: &ListedNode| !one.state.is_faulty() && one.state != NodeState::Unknown;
    let unchecked = listed.iter().filter(|one| one.id != node.id() && is_running(one) && settings(one).is_none());
    let ids: Vec<&str> = unchecked.map(|one| one.id.as_str()).collect();
    (!ids.is_empty() && !node.rings().is_empty()).then(|| {
        notices::PLACEMENT_UNCHECKED.with(format!(
            "The ring settings of {} are not announced in gossip, so they were not compared with this node's.",
            list_names(ids.iter().copied(), ids.len(), MAX_NAMED)
        ))
    })
}
