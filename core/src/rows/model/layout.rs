//! A layout: the members and settings that fix each key's replicas. This is a stored format.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Debug, Display};
use std::num::ParseIntError;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::plural::count;
use crate::ring::Placement;
use crate::rows_status::ShardSizes;

/// The lowest replication factor with which a majority survives the loss of a domain.
pub const MIN_REPLICAS: usize = 3;

/// The random identity of a disk. Parses from and displays as 16 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DiskId(pub u64);

impl Display for DiskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl Debug for DiskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Display::fmt(self, f)
    }
}

impl FromStr for DiskId {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u64::from_str_radix(text, 16).map(Self)
    }
}

/// An instance with a particular disk.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Member {
    /// The disk.
    pub disk: DiskId,
    /// The instance's zone.
    pub zone: String,
    /// The instance's last address, for callers whose ring lacks it.
    pub addr: String,
    /// The instance's tokens.
    pub tokens: Vec<u32>,
}

/// The ring's settings that choose replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Replication {
    /// The number of replicas per key.
    pub factor: usize,
    /// Whether the replicas of a key are in different zones.
    pub has_zones: bool,
    /// The rules for choosing them.
    pub placement: Placement,
}

impl Replication {
    pub(crate) const fn majority(self) -> usize {
        self.factor / 2 + 1
    }
}

/// All that decides where a key lies. Health is no part of it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Layout {
    /// The members, by instance id.
    pub members: BTreeMap<String, Member>,
    /// The ring's settings.
    pub replication: Replication,
    /// The tenants' shard sizes.
    pub shard_sizes: ShardSizes,
}

impl Layout {
    /// Returns whether a member has this disk.
    #[must_use]
    pub fn names(&self, disk: DiskId) -> bool {
        self.members.values().any(|member| member.disk == disk)
    }

    /// Returns whether the members for which `counts` is `false` are all in one domain.
    pub fn has_quorum(&self, counts: impl Fn(DiskId) -> bool) -> bool {
        self.domains(|member| !counts(member.disk)).len() <= 1
    }

    /// Returns the domain of the member with this id.
    pub(crate) fn domain<'a>(&self, id: &'a str, member: &'a Member) -> &'a str {
        if self.replication.has_zones { &member.zone } else { id }
    }

    /// Returns the domains of the chosen members.
    pub(crate) fn domains(&self, is_chosen: impl Fn(&Member) -> bool) -> BTreeSet<&str> {
        let chosen = self.members.iter().filter(|(_, member)| is_chosen(member));
        chosen.map(|(id, member)| self.domain(id, member)).collect()
    }

    /// Returns a tenant's shard size, or 0 for all members.
    pub(crate) fn shard_size(&self, tenant: &str) -> usize {
        match self.shard_sizes.tenants.get(tenant).copied().unwrap_or(self.shard_sizes.default) {
            0 => 0,
            size => size.clamp(self.replication.factor, self.members.len()),
        }
    }

    /// Returns the tenants whose keys lie on other instances in `other`, or `None` if any tenant's can.
    pub(crate) fn moved_tenants(&self, other: &Self) -> Option<BTreeSet<String>> {
        let keeps_place = |(id, member): (&String, &Member)| {
            other.members.get(id).is_some_and(|other| other.zone == member.zone && other.tokens == member.tokens)
        };
        let has_same_ring = self.members.len() == other.members.len() && self.members.iter().all(keeps_place);
        let has_same_rules =
            self.replication == other.replication && self.shard_sizes.default == other.shard_sizes.default;
        let named = self.shard_sizes.tenants.keys().chain(other.shard_sizes.tenants.keys());
        let resized = named.filter(|tenant| self.shard_size(tenant) != other.shard_size(tenant));
        (has_same_ring && has_same_rules).then(|| resized.cloned().collect())
    }

    /// Checks that every key has its replicas in different domains.
    ///
    /// # Errors
    /// Returns the reason why it does not.
    pub fn validate(&self) -> Result<(), String> {
        let Replication { factor, has_zones, .. } = self.replication;
        if factor < MIN_REPLICAS {
            return Err(format!("replication_factor is {factor}, but must be at least {MIN_REPLICAS}"));
        }
        let mut disks = BTreeSet::new();
        for (id, member) in &self.members {
            if !disks.insert(member.disk) {
                return Err(format!("{id} has the disk of another member"));
            }
            if member.tokens.is_empty() {
                return Err(format!("{id} has no tokens"));
            }
            if has_zones && member.zone.is_empty() {
                return Err(format!("{id} has no zone"));
            }
        }
        let domains = self.domains(|_| true).len();
        if domains < factor {
            let noun = if has_zones { "zone" } else { "instance" };
            return Err(format!("{factor} replicas need {factor} {noun}s, but the ring has {}", count(domains, noun)));
        }
        Ok(())
    }
}
