//! The copies that keep a tenant's data on its replicas when the ring changes.
//!
//! The rules assume that each write has reached a majority of its key's replicas.
//!
//! - A joining instance fetches each of its ranges from a majority of the previous replicas, and from those that
//!   become replicas with it.
//! - An instance sends a range to its successor when it stops being a replica. That covers the writes that it accepted
//!   while the successor was fetching.
//! - When a replica disappears from the ring or is displaced, the others send the range to the new replica. The ring
//!   does not show whether that instance has done so itself, or has just crashed. Nor need the new replica have fetched
//!   the range, because another instance's join can move it.
//! - An instance that may hold keys outside its ranges sends those to their replicas. A leaving instance always does.
//! - A LEAVING instance sends nothing to another, because each would refuse the data and wait for the other. Its leave
//!   sends everything to the instances that stay. After a restart, it may hold keys outside its ranges.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::operation::Operation;
use super::ranges::{KeyRange, Segment, Segments};
use super::ring_instance::RingInstance;
use super::snapshot::Snapshot;
use super::topology::{Members, Topology};
use crate::ring::desc::{Desc, Instance, InstanceState};

#[cfg(test)]
mod tests;

/// A copy that a hand-over has to make: a tenant's data in some key ranges, from one instance to another.
///
/// One of the two is the node's own instance. The sender may have no data in the ranges, and the receiver may already
/// have some of it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Transfer {
    /// The instance that has the data.
    pub from: RingInstance,
    /// The instance that needs the data.
    pub to: RingInstance,
    /// The keys, in order. Never empty.
    pub ranges: Vec<KeyRange>,
}

/// A change of a ring, from the view of one instance.
#[derive(Clone, Debug)]
pub struct TransferPlan {
    id: Arc<str>,
    /// Whether the instance fetches data. Otherwise it sends.
    fetches: bool,
    before: Arc<Snapshot>,
    after: Arc<Snapshot>,
    /// The ring that the node's lookups use. Only its health includes the verdicts of gossip.
    seen: Arc<Snapshot>,
}

/// How likely an instance is to respond with all its data, best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Standing {
    Active,
    /// ACTIVE in this instance's zone, which the other zones can replace. A new instance may be there because this one
    /// has died, and a new node has not seen that death in gossip.
    Neighbour,
    /// Running, but its data may be incomplete.
    Joining,
    /// Its process may have ended.
    Leaving,
    Unhealthy,
}

impl TransferPlan {
    /// Plans the join of instance `id`. `seen` need not have its `entry` yet.
    #[must_use]
    pub fn joining(seen: Arc<Snapshot>, id: &str, entry: &Instance) -> Self {
        let before = edited(&seen, |ring| _ = ring.instances.remove(id));
        let after = with_active(&seen, id, entry);
        Self { id: id.into(), fetches: true, before, after, seen }
    }

    /// Plans the departure of instance `id`, together with all others that are LEAVING.
    #[must_use]
    pub fn leaving(seen: Arc<Snapshot>, id: &str, entry: &Instance) -> Self {
        let before = with_active(&seen, id, entry);
        let after = edited(&seen, |ring| {
            for one in seen.instances().iter().filter(|one| *one.id == *id || one.state == InstanceState::Leaving) {
                ring.instances.remove(&one.id);
            }
        });
        Self { id: id.into(), fetches: false, before, after, seen }
    }

    /// Plans the response of instance `id` to the changes since `before`.
    #[must_use]
    pub fn following(before: Arc<Snapshot>, seen: Arc<Snapshot>, id: &str) -> Self {
        Self { id: id.into(), fetches: false, before, after: seen.clone(), seen }
    }

    /// Returns instances that together know every tenant for which there may be something to copy.
    #[must_use]
    pub fn sources(&self) -> Vec<RingInstance> {
        if !self.fetches {
            return self.own().into_iter().cloned().collect();
        }
        let options = self.seen.options();
        let owners = || self.before.instances().iter().filter(|one| !one.tokens.is_empty());
        let domains_below = |standing: Standing| {
            let omitted = owners().filter(|one| self.standing(one) > standing);
            let domains = omitted.map(|one| if self.has_zone(one) { &one.zone } else { &one.id });
            domains.collect::<BTreeSet<_>>().len()
        };
        // A majority of each key's replicas has its tenant, so a minority of the failure domains can be left out.
        let spare = options.replication_factor.saturating_sub(self.majority());
        let mut standings = [Standing::Active, Standing::Neighbour, Standing::Joining, Standing::Leaving].into_iter();
        let worst = standings.find(|standing| domains_below(*standing) <= spare).unwrap_or(Standing::Unhealthy);
        owners().filter(|one| self.standing(one) <= worst).cloned().collect()
    }

    /// Returns the copies for a tenant whose shard has `size` instances, ordered by the id of the other instance.
    ///
    /// `is_settled` means that the instance holds none of the tenant's keys outside its ranges in the earlier ring.
    #[must_use]
    pub fn transfers(&self, tenant: &str, size: usize, is_settled: bool) -> Vec<Transfer> {
        let Some(own) = self.own() else { return Vec::new() };
        if is_settled && self.after.shares_layout_with(&self.before) {
            return Vec::new();
        }
        let before = self.before.shuffle_shard(tenant, size);
        let after = self.after.shuffle_shard(tenant, size);
        let is_unaffected = match self.fetches {
            true => !after.contains(&self.id),
            false => is_settled && (!before.contains(&self.id) || before.instances().eq(after.instances())),
        };
        if is_unaffected {
            return Vec::new();
        }

        // Both operations include the substitutes of joining instances, and `Write` those of leaving ones.
        let op = if self.fetches { Operation::Read } else { Operation::Write };
        let before = before.topology();
        let after = after.topology();
        let segments = Segments::between(&before, &after, op);
        let segments = if is_settled { segments.skipping_shared() } else { segments };
        let mut transfers = BTreeMap::new();
        for segment in segments {
            let peers = match (self.fetches, self.is_among(&self.after, &segment.after)) {
                (true, true) => self.holders(&segment),
                (false, true) => self.replacements(&before, &after, segment.range.start),
                (false, false) if !is_settled || self.is_among(&self.before, &segment.before) => {
                    self.successors(own, &segment)
                }
                (_, false) => continue,
            };
            let is_leaving = |one: &RingInstance| one.state == InstanceState::Leaving;
            for peer in peers.into_iter().filter(|peer| !(is_leaving(own) && is_leaving(peer))) {
                let transfer = transfers.entry(&peer.id).or_insert_with(|| {
                    let (from, to) = if self.fetches { (peer, own) } else { (own, peer) };
                    Transfer { from: from.clone(), to: to.clone(), ranges: Vec::new() }
                });
                if !transfer.ranges.last_mut().is_some_and(|last| last.join(segment.range)) {
                    transfer.ranges.push(segment.range);
                }
            }
        }
        transfers.into_values().collect()
    }

    /// Returns the majority of a segment's previous replicas that is most likely to respond, and the ACTIVE instances
    /// that become replicas through this join.
    ///
    /// A zone's first instance shrinks the shards in the other zones. If the zone has only just been emptied, the
    /// members that they return to may not have sent their data to the previous replicas yet.
    fn holders(&self, segment: &Segment) -> Vec<&RingInstance> {
        let mut holders = instances(&self.before, &segment.before);
        let mut promoted = instances(&self.after, &segment.after);
        promoted.retain(|one| one.id != self.id && holders.iter().all(|previous| previous.id != one.id));
        promoted.retain(|one| self.standing(one) == Standing::Active);
        holders.sort_by_key(|one| self.standing(one));
        holders.truncate(self.majority());
        holders.extend(promoted);
        holders
    }

    /// Returns a key's new replicas, if this instance remains a replica and another one does not.
    fn replacements(&self, before: &Topology, after: &Topology, key: u32) -> Vec<&RingInstance> {
        let replicas = |shard: &Topology| shard.replicas(key, Operation::WriteNoExtend);
        let previous = instances(&self.before, &replicas(before));
        let was_replica = |id: &Arc<str>| previous.iter().any(|one| one.id == *id);
        let mut current = instances(&self.after, &replicas(after));
        let is_lost = |one: &&RingInstance| current.iter().all(|replica| replica.id != one.id);
        if !was_replica(&self.id) || !previous.iter().any(is_lost) {
            return Vec::new();
        }
        current.retain(|one| !was_replica(&one.id));
        current
    }

    /// Returns the replicas of a segment that take this instance's place.
    fn successors(&self, own: &RingInstance, segment: &Segment) -> Vec<&RingInstance> {
        let mut replicas = instances(&self.after, &segment.after);
        prefer(&mut replicas, |one| self.has_zone(own) && one.zone == own.zone);
        prefer(&mut replicas, |one| one.state != InstanceState::Leaving);
        if self.is_among(&self.before, &segment.before) {
            // Substitutes come last in a set, and lack the earlier writes.
            let previous = instances(&self.before, &segment.before);
            let substitutes = previous.iter().filter(|one| Operation::Write.extends(one.state)).count();
            let settled = &previous[..previous.len() - substitutes];
            let has_data =
                |id: &Arc<str>| settled.iter().any(|one| one.id == *id && one.state == InstanceState::Active);
            prefer(&mut replicas, |one| !has_data(&one.id));
        }
        replicas
    }

    fn own(&self) -> Option<&RingInstance> {
        self.after.instance(&self.id).or_else(|| self.before.instance(&self.id))
    }

    fn is_among(&self, ring: &Snapshot, members: &Members) -> bool {
        members.iter().any(|number| ring.at(*number).id == self.id)
    }

    fn has_zone(&self, instance: &RingInstance) -> bool {
        self.seen.options().zone_awareness && !instance.zone.is_empty()
    }

    /// Returns `true` if the instance is in this one's zone, and no key needs two replicas there.
    fn is_neighbour(&self, instance: &RingInstance) -> bool {
        self.has_zone(instance)
            && self.before.zones() >= self.seen.options().replication_factor
            && self.own().is_some_and(|own| own.zone == instance.zone)
    }

    fn majority(&self) -> usize {
        self.seen.options().replication_factor / 2 + 1
    }

    fn standing(&self, instance: &RingInstance) -> Standing {
        match instance.state {
            _ if !self.seen.is_healthy(&instance.id, Operation::Reporting) => Standing::Unhealthy,
            InstanceState::Pending | InstanceState::Joining => Standing::Joining,
            InstanceState::Leaving => Standing::Leaving,
            _ if self.is_neighbour(instance) => Standing::Neighbour,
            _ => Standing::Active,
        }
    }
}

/// Keeps only the candidates that are `preferred`, unless none is.
fn prefer(candidates: &mut Vec<&RingInstance>, preferred: impl Fn(&RingInstance) -> bool) {
    if candidates.iter().any(|one| preferred(one)) {
        candidates.retain(|one| preferred(one));
    }
}

fn instances<'a>(ring: &'a Snapshot, members: &Members) -> Vec<&'a RingInstance> {
    members.iter().map(|number| ring.at(*number)).collect()
}

fn with_active(seen: &Snapshot, id: &str, entry: &Instance) -> Arc<Snapshot> {
    let active = Instance { state: InstanceState::Active, ..entry.clone() };
    edited(seen, |ring| _ = ring.instances.insert(id.into(), active))
}

fn edited(seen: &Snapshot, edit: impl FnOnce(&mut Desc)) -> Arc<Snapshot> {
    let mut ring = seen.desc().clone();
    edit(&mut ring);
    Arc::new(seen.with_health(&ring, seen.health_at()))
}
