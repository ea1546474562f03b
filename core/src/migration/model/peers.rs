//! Gossip members as evidence for the gates: which member runs each instance, and whether that member mirrors.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::cold::CollectMap as _;
use crate::ring::fleet::{ip_of, without_random_suffix};
use crate::swim::{Member, Mirroring, Trailer};

/// A live gossip member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The member's name.
    pub name: String,
    /// The member's IP address, if it announced one.
    pub ip: Option<IpAddr>,
    /// The member's program, as far as its metadata shows it.
    pub kind: PeerKind,
}

/// The program that a member runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerKind {
    /// An Annulus node that reports its use of the stores.
    Reports(Mirroring),
    /// Another program such as Mimir, or a node whose metadata has no such report. It may or may not mirror.
    Foreign,
}

impl Peer {
    /// Returns the live members among `members`. Leaves out observers, which run no instance.
    #[must_use]
    pub fn live(members: &[std::sync::Arc<Member>]) -> Vec<Self> {
        let peer = |member: &Member| Self {
            name: member.name.to_string(),
            ip: member.addr.to_ip().map(|ip| ip.to_canonical()),
            kind: Trailer::of(&member.announced)
                .and_then(|trailer| trailer.mirroring)
                .map_or(PeerKind::Foreign, PeerKind::Reports),
        };
        members.iter().filter(|member| member.is_live() && !member.is_observer()).map(|member| peer(member)).collect()
    }
}

/// The result of matching a ring instance to the gossip member that runs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Match<'a> {
    /// This member runs the instance.
    Member(&'a Peer),
    /// An unmatched member may run the instance, but neither its name nor its address proves that.
    Ambiguous,
    /// No member runs the instance.
    Missing,
}

/// Matches the instances of one ring, given as ID and address, to members one to one. Returns one result per instance.
///
/// A member matches an instance if its name is the instance's ID, with or without dskit's random suffix. Failing that,
/// they match if they have the same IP address and no other member or instance has it.
pub fn match_instances<'a>(instances: &[(&str, &str)], peers: &'a [Peer]) -> Vec<Match<'a>> {
    let mut unmatched: BTreeMap<&str, &Peer> = peers.iter().map(|peer| (&*peer.name, peer)).collect_map();
    let mut found: Vec<_> = instances.iter().map(|(id, _)| unmatched.remove(id)).collect();
    let mut by_stem: BTreeMap<_, _> =
        unmatched.keys().filter_map(|name| Some((without_random_suffix(name)?, *name))).collect_map();
    for ((id, _), found) in instances.iter().zip(&mut found).filter(|(_, found)| found.is_none()) {
        *found = by_stem.remove(id).and_then(|name| unmatched.remove(name));
    }
    if found.iter().all(Option::is_some) {
        return found.into_iter().flatten().map(Match::Member).collect();
    }

    let mut hosts = BTreeMap::<Option<IpAddr>, Host<'_>>::new();
    for peer in peers {
        let host = hosts.entry(peer.ip).or_default();
        host.members += 1;
        host.unmatched.extend(unmatched.get(&*peer.name));
    }
    for ((_, addr), found) in instances.iter().zip(&found) {
        let host = hosts.entry(ip_of(addr)).or_default();
        host.instances += 1;
        host.open += usize::from(found.is_none());
    }
    let by_address = |addr: &str| {
        let ip = ip_of(addr);
        let Some(host) = hosts.get(&ip) else { return Match::Missing };
        // A host name could resolve to any member's address.
        let candidates = if ip.is_some() { host.unmatched.len() } else { unmatched.len() };
        match host.unmatched[..] {
            [peer] if ip.is_some() && (host.members, host.instances) == (1, 1) => Match::Member(peer),
            _ if candidates >= host.open => Match::Ambiguous,
            _ => Match::Missing,
        }
    };
    instances
        .iter()
        .zip(found)
        .map(|((_, addr), found)| found.map_or_else(|| by_address(addr), Match::Member))
        .collect()
}

/// The members and instances that share an IP address.
#[derive(Default)]
struct Host<'a> {
    members: usize,
    instances: usize,
    /// The members whose names match no instance.
    unmatched: Vec<&'a Peer>,
    /// The number of instances whose IDs match no member.
    open: usize,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns each instance's member name, `?` if ambiguous, or `-` if missing.
    fn matched(instances: &[(&str, &str)], members: &[(&str, &str)]) -> String {
        let peer = |(name, ip): &(&str, &str)| Peer { name: (*name).into(), ip: ip_of(ip), kind: PeerKind::Foreign };
        let peers: Vec<_> = members.iter().map(peer).collect();
        let names = match_instances(instances, &peers).into_iter().map(|found| match found {
            Match::Member(peer) => &*peer.name,
            Match::Ambiguous => "?",
            Match::Missing => "-",
        });
        names.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn names_match_exactly_or_with_a_random_suffix() {
        let instances = [("a", "10.0.0.1:1"), ("b", "10.0.0.2:1"), ("c", "10.0.0.3:1")];
        let members = [("a", "10.0.1.1"), ("b-0badf00d", "10.0.1.2"), ("c-1", "10.0.1.3")];
        assert_eq!(matched(&instances, &members), "a b-0badf00d -");
    }

    #[test]
    fn a_member_matches_at_most_one_instance() {
        let instances = [("a", "10.0.0.1:1"), ("a-0badf00d", "10.0.0.2:1")];
        assert_eq!(matched(&instances, &[("a-0badf00d", "10.0.0.1")]), "- a-0badf00d");
    }

    #[test]
    fn an_address_matches_only_if_it_is_not_shared() {
        let (a, b) = (("a", "10.0.0.1:1"), ("b", "10.0.0.1:2"));
        let (x, y) = (("x", "10.0.0.1"), ("y", "10.0.0.1"));
        assert_eq!(matched(&[a], &[x]), "x");
        assert_eq!(matched(&[("a", "[::ffff:10.0.0.1]:1")], &[x]), "x");
        assert_eq!(matched(&[a], &[x, y]), "?");
        assert_eq!(matched(&[a, b], &[x, y]), "? ?");
        assert_eq!(matched(&[a, b], &[x]), "- -");
        assert_eq!(matched(&[a, b], &[("a", "10.0.0.1"), x]), "a ?");
        assert_eq!(matched(&[("a", "ingester.example:1")], &[x]), "?");
    }
}
