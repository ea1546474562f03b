//! A record, prepared for lookups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use smallvec::{SmallVec, smallvec};

use super::layout::{DiskId, Layout, Member};
use super::message::Target;
use super::record::{Record, Stamp};
use crate::payload::from_payload;
use crate::ring::{Desc, Instance, InstanceState, Operation, RingOptions, Shard, Snapshot};

/// Disks in the order of their ids.
pub type Disks = SmallVec<[DiskId; 3]>;

/// A valid record, with its encoding and an index of each layout.
pub struct View {
    /// The record.
    pub record: Arc<Record>,
    pub(crate) encoded: Vec<u8>,
    /// The tenants whose replicas the pending layout changes, or `None` if that can be any.
    pub(crate) moving_tenants: Option<BTreeSet<String>>,
    installed: Index,
    pending: Option<Index>,
    targets: BTreeMap<DiskId, Target>,
}

impl View {
    /// Prepares a record.
    ///
    /// # Errors
    /// Returns the reason why the record is invalid or too large.
    pub fn new(record: Record) -> Result<Arc<Self>, String> {
        record.layouts().try_for_each(Layout::validate)?;
        let encoded = record.encode()?;
        let members = record.layouts().flat_map(|layout| &layout.members);
        let target = |id: &str, member: &Member| Target::Member {
            id: id.into(),
            disk: member.disk,
            addr: member.addr.as_str().into(),
        };
        let keeps_disk = |(id, member): (&String, &Member)| record.disks_of(id).all(|disk| disk == member.disk);
        let keeps_disks = record.installed.members.iter().all(keeps_disk);
        Ok(Arc::new(Self {
            encoded,
            moving_tenants: record.installed.moved_tenants(record.latest()).filter(|_| keeps_disks),
            installed: Index::new(&record.installed),
            pending: record.pending.as_ref().map(Index::new),
            targets: members.map(|(id, member)| (member.disk, target(id, member))).collect(),
            record: Arc::new(record),
        }))
    }

    pub(crate) fn decode(encoded: &[u8]) -> Result<Arc<Self>, String> {
        Self::new(from_payload(encoded)?)
    }

    pub(crate) fn stamp(&self) -> Stamp {
        self.record.stamp
    }

    /// Returns the members of both layouts.
    pub(crate) const fn targets(&self) -> &BTreeMap<DiskId, Target> {
        &self.targets
    }

    /// Returns a tenant's shard in each layout.
    #[must_use]
    pub fn shards(&self, tenant: &str) -> Shards<'_> {
        self.shards_of(Some(tenant))
    }

    /// Returns a tenant's shard in each layout, or for `None` all members.
    pub(crate) fn shards_of(&self, tenant: Option<&str>) -> Shards<'_> {
        let pending = self.pending.as_ref().zip(self.record.pending.as_ref());
        Shards {
            installed: self.installed.shard(&self.record.installed, tenant),
            pending: pending.map(|(index, layout)| index.shard(layout, tenant)),
        }
    }

    /// Returns the next ring key above this one that can have other replicas.
    pub(crate) fn next_token(&self, ring_key: u32) -> Option<u32> {
        let next = |index: &Index| index.tokens.get(index.tokens.partition_point(|token| *token <= ring_key)).copied();
        [&self.installed].into_iter().chain(&self.pending).filter_map(next).min()
    }
}

/// A layout as a ring whose instances are all ACTIVE, so that keys lie where the ring puts them.
struct Index {
    ring: Arc<Snapshot>,
    /// The tokens of all members, in order.
    tokens: Vec<u32>,
}

impl Index {
    fn new(layout: &Layout) -> Self {
        const HEARTBEAT: Duration = Duration::from_secs(1);
        let instance = |member: &Member| Instance {
            timestamp: HEARTBEAT.as_secs() as i64,
            state: InstanceState::Active,
            tokens: member.tokens.as_slice().into(),
            zone: member.zone.as_str().into(),
            ..Instance::default()
        };
        let instances = layout.members.iter().map(|(id, member)| (id.as_str().into(), instance(member))).collect();
        let options = RingOptions {
            replication_factor: layout.replication.factor,
            zone_awareness: layout.replication.has_zones,
            placement: layout.replication.placement,
            ..RingOptions::default()
        };
        let mut tokens: Vec<u32> = layout.members.values().flat_map(|member| &member.tokens).copied().collect();
        tokens.sort_unstable();
        Self { ring: Arc::new(Snapshot::build(&Desc { instances, ..Desc::default() }, &options, HEARTBEAT)), tokens }
    }

    fn shard<'a>(&'a self, layout: &'a Layout, tenant: Option<&str>) -> TenantShard<'a> {
        let part = tenant.and_then(|tenant| {
            let size = layout.shard_size(tenant);
            (size > 0).then(|| self.ring.shuffle_shard(tenant, size))
        });
        TenantShard { layout, ring: &self.ring, part }
    }
}

/// A tenant's shard in each layout.
pub struct Shards<'a> {
    /// The shard in the installed layout.
    pub installed: TenantShard<'a>,
    /// The shard in the pending layout.
    pub pending: Option<TenantShard<'a>>,
}

impl<'a> Shards<'a> {
    /// Iterates over both shards.
    pub fn both(&self) -> impl Iterator<Item = &TenantShard<'a>> {
        [&self.installed].into_iter().chain(&self.pending)
    }

    pub(crate) fn latest(&self) -> &TenantShard<'a> {
        self.pending.as_ref().unwrap_or(&self.installed)
    }
}

/// The members of one layout that have a tenant's rows.
pub struct TenantShard<'a> {
    layout: &'a Layout,
    ring: &'a Snapshot,
    /// `None` for all members.
    part: Option<Shard>,
}

impl TenantShard<'_> {
    /// Returns the replicas of a ring key.
    #[must_use]
    pub fn replicas(&self, ring_key: u32) -> Disks {
        let disk = |id: &str| Some(self.layout.members.get(id)?.disk);
        let operation = Operation::WriteNoExtend;
        let replicas = match &self.part {
            Some(part) => part.get(ring_key, operation).map(|set| set.ids().filter_map(disk).collect()),
            None => self.ring.replicas(ring_key, operation).map(|set| set.ids().filter_map(disk).collect()),
        };
        let mut replicas: Disks = replicas.unwrap_or_default();
        replicas.sort_unstable();
        replicas
    }

    pub(crate) fn contains(&self, disk: DiskId) -> bool {
        match &self.part {
            Some(part) => part.ids().any(|id| self.layout.members.get(id).is_some_and(|member| member.disk == disk)),
            None => self.layout.names(disk),
        }
    }

    /// Returns what a request for one ring key needs: a majority of its replicas.
    #[must_use]
    pub fn need_for_key(&self, ring_key: u32) -> Need {
        let domains = self.replicas(ring_key).into_iter().map(|disk| smallvec![disk]).collect();
        Need { domains, required: self.layout.replication.majority() }
    }

    /// Returns what a request for all keys needs: enough domains to include a majority of any key's replicas.
    #[must_use]
    pub fn need_for_all_keys(&self) -> Need {
        let mut domains: BTreeMap<&str, Disks> = BTreeMap::new();
        for (id, member) in &self.layout.members {
            if self.part.as_ref().is_none_or(|part| part.contains(id)) {
                domains.entry(self.layout.domain(id, member)).or_default().push(member.disk);
            }
        }
        let replication = self.layout.replication;
        let spare = replication.factor - replication.majority();
        Need { required: domains.len().max(replication.factor) - spare, domains: domains.into_values().collect() }
    }
}

/// The responses that a request needs from one layout: those of all members in some number of domains.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Need {
    domains: SmallVec<[Disks; 3]>,
    required: usize,
}

impl Need {
    /// Iterates over the disks to ask.
    pub fn disks(&self) -> impl Iterator<Item = DiskId> {
        self.domains.iter().flatten().copied()
    }

    /// Iterates over just enough disks, at the lowest cost. `turn` rotates the choice among equal ones.
    pub(crate) fn cheapest(&self, turn: usize, cost: impl Fn(DiskId) -> u32) -> impl Iterator<Item = DiskId> {
        let mut domains: SmallVec<[&Disks; 3]> = self.domains.iter().collect();
        domains.rotate_left(turn.checked_rem(self.domains.len()).unwrap_or(0));
        domains.sort_by_key(|domain| domain.iter().copied().map(&cost).sum::<u32>());
        domains.into_iter().take(self.required).flatten().copied()
    }

    /// Returns whether the disks for which `counts` is `true` are enough.
    pub fn is_met(&self, counts: impl Fn(DiskId) -> bool) -> bool {
        self.domains.iter().filter(|domain| domain.iter().all(|disk| counts(*disk))).count() >= self.required
    }
}
