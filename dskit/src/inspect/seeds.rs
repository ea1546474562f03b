//! Sorts the seeds that are not members by what runs at their addresses.
//!
//! A process dials its seeds at every start. If one of them belongs to another cluster, only the label keeps the two
//! clusters apart, so the advice must know about such a neighbour.

use super::fleet::{Fleet, Node};
use super::input::{Seed, SeedResponse};
use annulus_core::ring::fleet::{ip_of, without_random_suffix};

/// The addresses of the seeds that are not members, by their state.
#[derive(Default)]
pub(super) struct Seeds<'a> {
    /// The seeds that respond from outside the fleet's gossip cluster.
    pub(super) outside: Vec<OutsideSeed<'a>>,
    /// The seeds that accept connections although their process does not gossip, as behind a sidecar.
    pub(super) idle: Vec<&'a str>,
    /// The seeds that are down, or cannot be contacted from here.
    pub(super) unreachable: Vec<&'a str>,
    /// The seeds beyond the limit on contacts.
    pub(super) over_limit: Vec<&'a str>,
    /// The outsiders that gossip, but not as members of the fleet's cluster.
    pub(super) outsiders: Vec<Node<'a>>,
    /// The label with which the seeds were contacted.
    pub(super) label: &'a str,
}

pub(super) struct OutsideSeed<'a> {
    pub(super) address: &'a str,
    /// Whether the seed accepted the label of the request.
    pub(super) accepted: bool,
    /// Whether the seed is a process of the fleet, so that it cannot lead to another cluster.
    is_in_fleet: bool,
}

impl<'a> Seeds<'a> {
    pub(super) fn of(fleet: &Fleet<'a>) -> Self {
        let gossips_apart = |node: &Node<'a>| node.runs_memberlist() == Some(true) && !has_joined(fleet, *node);
        let mut seeds = Self {
            outsiders: fleet.outsiders.iter().copied().filter(gossips_apart).collect(),
            label: fleet.members.map_or("", |members| members.label.as_str()),
            ..Self::default()
        };
        for (address, seed) in fleet.seeds {
            match &seed.response {
                SeedResponse::Members(peers) if fleet.has_any_member(peers) => {}
                SeedResponse::Rejected if is_idle(fleet, seed) => seeds.idle.push(address),
                SeedResponse::Members(_) | SeedResponse::Rejected => seeds.outside.push(OutsideSeed {
                    address,
                    accepted: seed.response != SeedResponse::Rejected,
                    is_in_fleet: at_seed(&fleet.nodes, seed).any(|node| node.runs_memberlist() == Some(true)),
                }),
                SeedResponse::Unreachable | SeedResponse::Skipped => seeds.unreachable.push(address),
                SeedResponse::OverLimit => seeds.over_limit.push(address),
            }
        }
        seeds
    }

    /// Returns `true` if a seed may lead to another cluster.
    pub(super) fn may_have_neighbour(&self) -> bool {
        self.unknown_seeds().next().is_some() || !self.outsiders.is_empty() || !self.over_limit.is_empty()
    }

    /// Returns `true` if every seed that may lead to another cluster is known to reject this label.
    pub(super) fn neighbours_reject(&self, label: &str) -> bool {
        self.over_limit.is_empty()
            && self.unknown_seeds().all(|seed| !seed.accepted && self.label == label)
            && self.outsiders.iter().all(|node| !node.process.gossip.accepts(label))
    }

    /// Iterates over the seeds that respond from outside the cluster, except those that are processes of the fleet.
    pub(super) fn unknown_seeds(&self) -> impl Iterator<Item = &OutsideSeed<'a>> {
        self.outside.iter().filter(|seed| !seed.is_in_fleet)
    }
}

fn at_seed<'n, 'a>(nodes: &'n [Node<'a>], seed: &'n Seed) -> impl Iterator<Item = Node<'a>> + 'n {
    nodes.iter().copied().filter(|node| seed.processes.iter().any(|url| url == node.url))
}

/// Returns `true` if a process at the seed's address was queried, and none of those gossips.
fn is_idle(fleet: &Fleet<'_>, seed: &Seed) -> bool {
    let mut processes = at_seed(&fleet.nodes, seed).chain(at_seed(&fleet.outsiders, seed)).peekable();
    processes.peek().is_some() && processes.all(|node| node.runs_memberlist() == Some(false))
}

/// Returns `true` if a member has the outsider's address and name, because the process joined during the observation.
fn has_joined(fleet: &Fleet<'_>, outsider: Node<'_>) -> bool {
    let ip = ip_of(outsider.authority());
    let name = &outsider.process.gossip.node_name;
    let mut members = fleet.members.iter().flat_map(|members| members.latest.iter().flatten());
    members.any(|member| member.ip == ip && (member.name == *name || without_random_suffix(&member.name) == Some(name)))
}
