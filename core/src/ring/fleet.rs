//! Combines gossip members and ring instances into one list, in which each node appears once.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use super::health::verdict::RingVerdict;
use crate::cold::ColdSort as _;

/// The state of a node. The states are ordered by the evidence that the node runs, weakest first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::Display)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "lowercase")]
#[non_exhaustive]
pub enum NodeState {
    /// The node has failed.
    Dead,
    /// The node shut down gracefully, and is still in a ring.
    Stopped,
    /// Gossip has declared the node dead, but its heartbeats have not expired.
    Unreachable,
    /// The node fails gossip probes.
    Suspect,
    /// The node gossips, but its HTTP API did not respond.
    Silent,
    /// The node gossips, and does not run Annulus.
    #[strum(serialize = "another program")]
    Foreign,
    /// The node gossips or sends heartbeats, but has no known HTTP API.
    Alive,
    /// The node returned its summary.
    Responding,
    /// Outside that order: there is no current evidence, or a later version sent a new state.
    #[default]
    #[serde(other)]
    Unknown,
}

impl NodeState {
    /// Returns whether the node is down or does not respond.
    #[must_use]
    pub fn is_faulty(self) -> bool {
        self <= Self::Silent
    }
}

/// A gossip member, or the local node.
#[derive(Clone, Copy, Debug)]
pub struct SeenMember<'a> {
    /// The member's name.
    pub name: &'a str,
    /// The node id in the member's summary.
    pub id: Option<&'a str>,
    /// The member's gossip address.
    pub ip: Option<IpAddr>,
    /// The state according to gossip and the HTTP API.
    pub state: NodeState,
}

/// An instance of one ring.
#[derive(Clone, Copy, Debug)]
pub struct SeenInstance<'a> {
    /// The ring's name.
    pub ring: &'a str,
    /// The instance's id.
    pub id: &'a str,
    /// The instance's address.
    pub address: &'a str,
    /// The state according to the ring: alive, unreachable, dead, stopped or unknown.
    pub state: NodeState,
    /// The age of the heartbeat in seconds, if it is valid.
    pub heartbeat_age_s: Option<u64>,
}

impl<'a> SeenInstance<'a> {
    /// Returns the dead instances that a verdict lists.
    pub fn dead_in(ring: &'a RingVerdict) -> impl Iterator<Item = Self> {
        ring.dead.iter().map(|one| Self {
            ring: &ring.ring,
            id: &one.id,
            address: &one.address,
            state: NodeState::Dead,
            heartbeat_age_s: one.dead_for_s,
        })
    }
}

/// One node of the fleet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ListedNode {
    /// The node's id if it is known, or else its member name.
    pub id: String,
    /// The name of the node's member, if it has one.
    pub member: Option<String>,
    /// The node's state.
    pub state: NodeState,
    /// The rings in which the node counts as dead.
    pub dead_in: Vec<String>,
    /// Seconds since the node's last heartbeat in those rings.
    pub dead_for_s: Option<u64>,
}

impl ListedNode {
    /// Returns whether a ring counts the node as dead although the node may be running.
    #[must_use]
    pub fn is_dead_only_in_rings(&self) -> bool {
        !self.dead_in.is_empty() && self.state > NodeState::Stopped
    }
}

/// Lists each node once. Faulty nodes come first, and the others are sorted by id. Set `in_gossip` if the rings are
/// stored in gossip, so that every running instance has a member.
#[must_use]
pub fn list_nodes(members: &[SeenMember<'_>], instances: &[SeenInstance<'_>], in_gossip: bool) -> Vec<ListedNode> {
    let mut nodes = BTreeMap::<&str, (Vec<&SeenMember<'_>>, Vec<&SeenInstance<'_>>)>::new();
    instances.iter().for_each(|one| nodes.entry(one.id).or_default().1.push(one));
    members.iter().zip(node_ids(members, instances)).for_each(|(one, id)| nodes.entry(id).or_default().0.push(one));
    let mut listed = Vec::new();
    for (id, (mut members, instances)) in nodes {
        members.cold_sort_by_key(|member| member.state);
        listed.extend(combine(id, members.pop(), &instances, in_gossip));
        // Further members are earlier processes of the node, unless they respond too.
        let twins = members.into_iter().filter(|member| member.state == NodeState::Responding);
        listed.extend(twins.filter_map(|twin| combine(twin.name, Some(twin), &[], in_gossip)));
    }
    listed.cold_sort_by_key(|node| node.state.min(NodeState::Foreign));
    listed
}

/// Returns the node id of each member. A member whose summary and name reveal no id runs the instance at its IP
/// address, provided that no other member or instance has that address and that both are up or both are down.
fn node_ids<'a>(members: &[SeenMember<'a>], instances: &[SeenInstance<'a>]) -> Vec<&'a str> {
    let known: BTreeSet<&str> = instances.iter().map(|one| one.id).chain(members.iter().filter_map(|m| m.id)).collect();
    let by_name = |member: &SeenMember<'a>| {
        let candidates = [member.id, Some(member.name), without_random_suffix(member.name)];
        candidates.into_iter().flatten().find(|id| known.contains(id))
    };
    let named: BTreeSet<&str> = members.iter().filter_map(by_name).collect();
    let is_down = |state: NodeState| state <= NodeState::Stopped;
    let mut hosts = BTreeMap::<_, (usize, BTreeSet<&'a str>)>::new();
    members.iter().for_each(|one| hosts.entry((one.ip, is_down(one.state))).or_default().0 += 1);
    for one in instances {
        hosts.entry((ip_of(one.address), is_down(one.state))).or_default().1.insert(one.id);
    }
    let by_address = |member: &SeenMember<'a>| {
        let (count, ids) = hosts.get(&(Some(member.ip?), is_down(member.state)))?;
        ids.first().copied().filter(|id| (*count, ids.len()) == (1, 1) && !named.contains(id))
    };
    members.iter().map(|one| by_name(one).or_else(|| by_address(one)).unwrap_or(one.name)).collect()
}

/// Combines the evidence about one node. Returns `None` if the node has left both gossip and the rings.
fn combine(
    id: &str,
    member: Option<&SeenMember<'_>>,
    instances: &[&SeenInstance<'_>],
    in_gossip: bool,
) -> Option<ListedNode> {
    use NodeState::{Alive, Dead, Silent, Stopped, Suspect, Unknown, Unreachable};
    let state = match (member.map(|member| member.state), instances.iter().map(|one| one.state).max()) {
        (None | Some(Stopped), None) => return None,
        (Some(Dead), Some(Alive | Unreachable)) => Unreachable,
        // A node that left gossip may have restarted with another store.
        (Some(Stopped), Some(Alive)) if !in_gossip => Alive,
        // Gossip can forget a member before its heartbeat expires.
        (None, Some(Alive)) if in_gossip => Unknown,
        (Some(Dead | Suspect | Silent), Some(state @ (Dead | Stopped))) | (None, Some(state)) | (Some(state), _) => {
            state
        }
    };
    let dead = || instances.iter().filter(|one| matches!(one.state, Dead | Stopped));
    Some(ListedNode {
        id: id.to_owned(),
        member: member.map(|member| member.name.to_owned()),
        state,
        dead_in: dead().map(|one| one.ring.to_owned()).collect(),
        dead_for_s: dead().filter_map(|one| one.heartbeat_age_s).min(),
    })
}

/// Returns a member's name without the suffix that `randomize_node_name` adds, or `None` if it has no such suffix.
#[must_use]
pub fn without_random_suffix(name: &str) -> Option<&str> {
    let (id, suffix) = name.rsplit_once('-')?;
    (suffix.len() == 8 && suffix.bytes().all(|digit| digit.is_ascii_hexdigit())).then_some(id)
}

/// Returns the IP address in an instance's address, or `None` if that has a host name.
#[must_use]
pub fn ip_of(addr: &str) -> Option<IpAddr> {
    let ip: IpAddr = addr.parse::<SocketAddr>().map(|addr| addr.ip()).or_else(|_| addr.parse()).ok()?;
    Some(ip.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::NodeState::*;
    use super::*;

    fn member(name: &str, state: NodeState) -> SeenMember<'_> {
        SeenMember { name, id: None, ip: ip_of("10.0.0.1"), state }
    }

    fn instance(state: NodeState) -> SeenInstance<'static> {
        SeenInstance { ring: "r", id: "a", address: "10.0.0.1:80", state, heartbeat_age_s: None }
    }

    fn rows(members: &[SeenMember<'_>], instances: &[SeenInstance<'_>]) -> Vec<String> {
        list_nodes(members, instances, true).iter().map(|node| format!("{} {}", node.id, node.state)).collect()
    }

    #[test]
    fn a_member_and_its_instances_form_one_row() {
        for (gossip, heartbeat, expected) in [
            (Silent, Dead, "a dead"),
            (Dead, Alive, "a unreachable"),
            (Dead, Unreachable, "a unreachable"),
            (Dead, Unknown, "a dead"),
            (Stopped, Stopped, "a stopped"),
            (Stopped, Alive, "a stopped"),
            (Responding, Dead, "a responding"),
            (Foreign, Alive, "a another program"),
        ] {
            for name in ["a", "a-0123abcd"] {
                assert_eq!(rows(&[member(name, gossip)], &[instance(heartbeat); 2]), [expected]);
            }
        }
        assert!(rows(&[member("a", Stopped)], &[]).is_empty());
    }

    #[test]
    fn a_predecessor_is_hidden_but_a_running_twin_is_not() {
        let with = |state| rows(&[member("a-00000001", state), member("a-00000002", Responding)], &[instance(Alive)]);
        assert_eq!(with(Dead), ["a responding"]);
        assert_eq!(with(Responding), ["a responding", "a-00000001 responding"]);
    }

    #[test]
    fn an_address_identifies_a_member_unless_it_is_shared_or_reused() {
        assert_eq!(rows(&[member("x", Alive)], &[instance(Alive)]), ["a alive"]);
        assert_eq!(rows(&[member("x", Alive)], &[instance(Dead)]), ["a dead", "x alive"]);
        assert_eq!(rows(&[member("x", Alive), member("y", Alive)], &[instance(Alive)]).len(), 3);
    }
}
