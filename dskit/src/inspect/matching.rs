//! Matches instances and processes to gossip members.

use std::collections::{BTreeMap, BTreeSet};

use super::fleet::{Fleet, Node, RingView};
use annulus_core::cold::CollectMap as _;
use annulus_core::migration::{Match, Peer, match_instances};
use annulus_core::ring::fleet::without_random_suffix;

/// An instance or a process that should have a gossip member.
pub(super) struct Candidate<'a> {
    /// The name under which it is blamed.
    pub(super) name: &'a str,
    /// The expected name of its member.
    pub(super) member: &'a str,
    pub(super) addr: &'a str,
}

/// The gossip members that belong to no live instance and to no process that is expected to gossip.
#[derive(Default)]
pub(super) struct Attribution<'a> {
    /// The queried processes that have such a member, for example because they use a ring that is not known.
    pub(super) unexpected: Vec<Node<'a>>,
    /// The names of the queried processes that have a second member, with another random suffix.
    pub(super) restarted: Vec<&'a str>,
    /// The names of the remaining members.
    pub(super) unmatched: Vec<&'a str>,
}

impl<'a> Candidate<'a> {
    pub(super) fn of(node: &Node<'a>) -> Self {
        Self { name: node.url, member: node.process.gossip.node_name.as_str(), addr: node.authority() }
    }
}

/// Returns the queried processes that run memberlist, according to their rings or to the list of members.
pub(super) fn gossiping<'a>(fleet: &Fleet<'a>) -> Vec<Node<'a>> {
    let expected = fleet.nodes.iter().copied().filter(|node| node.gossips());
    expected.chain(attribute(fleet).unwrap_or_default().unexpected).collect()
}

/// Matches the members to instances and processes. Returns `None` if the members are unknown.
pub(super) fn attribute<'a>(fleet: &Fleet<'a>) -> Option<Attribution<'a>> {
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
pub(super) fn instances<'a>(ring: &RingView<'a>) -> Vec<Candidate<'a>> {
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
pub(super) fn readers<'a>(fleet: &Fleet<'a>) -> Vec<Candidate<'a>> {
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
pub(super) fn unmatched<'a>(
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
