//! The members that count towards the concern of a write. They are computed once per member list and ring snapshot.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use annulus_core::cold::ColdSort as _;
use annulus_core::kv::gossip::durability::Holder;
use annulus_core::ring::Snapshot;
use annulus_core::swim::{Member, Missing, Trailer};
use annulus_core::wire::{MemberState, NodeName};

use crate::actors::membership::members::Members;

/// A live member that is not an observer.
pub(crate) struct Candidate {
    pub(crate) name: NodeName,
    /// The number of the member's zone, below [`Candidates::zones`].
    pub(crate) zone: usize,
    pub(crate) trailer: Trailer,
    is_suspect: bool,
}

impl Candidate {
    /// Returns `true` if this is the node that a roster names.
    pub(crate) fn is(&self, holder: &Holder) -> bool {
        self.trailer.durable.is_some_and(|disk| disk.node == holder.node)
    }
}

/// See the [module](self).
#[derive(Default)]
pub(crate) struct Candidates {
    members: Arc<[Arc<Member>]>,
    rings: Vec<Weak<Snapshot>>,
    /// Sorted by name.
    pub(crate) all: Vec<Candidate>,
    /// The failed members that still count.
    pub(crate) missing: Arc<Missing>,
    /// The number of zones, including those of the missing members. Members without a zone share one.
    pub(crate) zones: usize,
    /// The positions in `all` of the members with a working disk, in the order in which to ask them. The order starts
    /// at this node and is the same for every write, so that concurrent writes share their syncs.
    pub(crate) disks: Vec<usize>,
}

impl Candidates {
    pub(crate) fn new(local: &str, members: &Members, missing: Arc<Missing>, rings: &[Arc<Snapshot>]) -> Self {
        let mut zones = BTreeMap::new();
        let mut zone_of = |name: &NodeName| {
            let zone = rings.iter().find_map(|ring| Some(ring.instance(name.as_str())?.zone.to_string()));
            let unused = zones.len();
            *zones.entry(zone.unwrap_or_default()).or_insert(unused)
        };
        let mut all = Vec::new();
        for member in members.list.iter().filter(|member| member.is_live() && !member.is_observer()) {
            all.push(Candidate {
                name: member.name.clone(),
                zone: zone_of(&member.name),
                trailer: Trailer::of(&member.announced).unwrap_or_default(),
                is_suspect: member.state != MemberState::Alive,
            });
        }
        for name in &missing.names {
            zone_of(name);
        }

        let has_disk = |at: &usize| all[*at].trailer.durable.is_some_and(|disk| !disk.has_failed);
        let mut disks: Vec<_> = (0..all.len()).filter(has_disk).collect();
        disks.cold_sort_by_key(|at| (all[*at].is_suspect, all[*at].name.as_str() < local));

        let rings = rings.iter().map(Arc::downgrade).collect();
        let mut candidates =
            Self { members: members.list.clone(), rings, all, missing, zones: zones.len(), disks: Vec::new() };
        candidates.disks = candidates.interleaved(disks);
        candidates
    }

    /// Returns `true` if the candidates were computed from these snapshots.
    pub(crate) fn are_of(&self, members: &Members, missing: &Arc<Missing>, rings: &[Arc<Snapshot>]) -> bool {
        Arc::ptr_eq(&self.members, &members.list)
            && Arc::ptr_eq(&self.missing, missing)
            && self.rings.iter().map(Weak::as_ptr).eq(rings.iter().map(Arc::as_ptr))
    }

    /// Returns the least number of nodes that are a majority.
    pub(crate) fn majority(&self) -> usize {
        self.all.len().max(self.missing.fleet_size) / 2 + 1
    }

    pub(crate) fn find(&self, name: &str) -> Option<&Candidate> {
        self.all.binary_search_by(|candidate| candidate.name.as_str().cmp(name)).ok().map(|at| &self.all[at])
    }

    /// Reorders positions in `all` so that the zones take turns.
    pub(crate) fn interleaved(&self, mut order: Vec<usize>) -> Vec<usize> {
        let mut turns = vec![0_usize; self.zones];
        let mut turn_of = vec![0; self.all.len()];
        for &at in &order {
            let turn = &mut turns[self.all[at].zone];
            turn_of[at] = *turn;
            *turn += 1;
        }
        order.cold_sort_by_key(|at| turn_of[*at]);
        order
    }
}
