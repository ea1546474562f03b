//! Lists the addresses at which processes may run that have not been queried.
//!
//! The stage is not known yet during discovery, so the entries of both stores count, whatever their age.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use super::fleet::Fleet;
use super::input::{Process, SeedResponse};
use super::inspection::Inspection;
use annulus_core::migration::PeerKind;
use annulus_core::ring::Desc;
use annulus_core::ring::fleet::{ip_of, without_random_suffix};

/// An address that a store, the member list or `join_members` names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lead {
    /// A host and a port. The port is not the process's HTTP port.
    pub addr: String,
    /// The reason to expect a process on that host.
    pub source: LeadSource,
}

/// The origin of a [`Lead`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeadSource {
    /// A live instance or gossip member, whose process must respond.
    Live,
    /// A ring entry that may be outdated.
    Entry {
        /// The instance's id.
        id: String,
    },
    /// A seed that is not a member, and need not be running.
    Seed,
}

impl LeadSource {
    /// Returns `true` if the lead shows that `process` belongs to the fleet. The address of a seed or of an outdated
    /// entry may have passed to another cluster.
    #[must_use]
    pub fn vouches_for(&self, process: &Process) -> bool {
        match self {
            Self::Live => true,
            Self::Seed => false,
            Self::Entry { id } => process.rings.iter().any(|ring| ring.instance_id.as_ref() == Some(id)),
        }
    }
}

impl Inspection {
    /// Returns the addresses that belong to no added process. A host may appear several times.
    #[must_use]
    pub fn leads(&self) -> Vec<Lead> {
        let fleet = Fleet::of(self);
        let mut leads = Vec::new();
        let mut queried_ips = BTreeSet::new();
        for ring in fleet.rings.iter().filter(|ring| !ring.log.is_partition_ring) {
            let queried = ring.queried_ids();
            let live: BTreeSet<_> = ring.instances().iter().copied().collect();
            for (id, instance) in ring.values().flat_map(Desc::live) {
                let is_live = live.contains(&(&**id, &*instance.addr));
                if !queried.contains(&**id) {
                    let source = if is_live { LeadSource::Live } else { LeadSource::Entry { id: id.to_string() } };
                    leads.push(Lead { addr: instance.addr.to_string(), source });
                } else if is_live {
                    queried_ips.extend(ip_of(&instance.addr));
                }
            }
        }

        let names: BTreeSet<_> = fleet.nodes.iter().map(|node| node.process.gossip.node_name.as_str()).collect();
        let is_queried =
            |name: &str| names.contains(name) || without_random_suffix(name).is_some_and(|stem| names.contains(stem));
        let members = self.members.iter().flat_map(|members| members.latest.iter().flatten());
        for member in members.filter(|member| member.kind == PeerKind::Foreign && !is_queried(&member.name)) {
            let ip = member.ip.filter(|ip| !queried_ips.contains(ip));
            leads.extend(ip.map(|ip| Lead { addr: SocketAddr::new(ip, 0).to_string(), source: LeadSource::Live }));
        }

        let seeds = self.seeds.iter().filter(|(_, seed)| match &seed.response {
            // A seed that lists our members is a second address of one of them, such as a load balancer.
            SeedResponse::Members(peers) => !fleet.has_any_member(peers),
            SeedResponse::Rejected | SeedResponse::Unreachable => true,
            SeedResponse::Skipped | SeedResponse::OverLimit => false,
        });
        leads.extend(seeds.map(|(addr, _)| Lead { addr: addr.clone(), source: LeadSource::Seed }));
        leads
    }
}
