//! The slow path for replication sets, and whole-ring sets.
//!
//! Source: dskit de1ec7541c44, ring/ring.go, `GetReplicationSetForOperation`.

use std::sync::Arc;

use super::{ReplicationSet, Snapshot, quorum};
use crate::ring::desc::InstanceState;
use crate::ring::lookup::operation::Operation;
use crate::ring::lookup::options::LookupStrategy;
use crate::ring::lookup::placement::Placement;
use crate::ring::lookup::reference::SnapshotRef;
use crate::ring::lookup::replication::{RingError, SelectedReplicas, Strategy};
use crate::ring::lookup::ring_instance::RingInstance;
use crate::ring::lookup::topology::Members;

impl SnapshotRef<Snapshot> {
    /// Like [`Snapshot::get_all`], but moves this reference into the result.
    ///
    /// # Errors
    /// As [`Snapshot::get_all`].
    pub fn into_all(self, op: Operation) -> Result<ReplicationSet, RingError> {
        let chosen = match self.health.whole(op, || self.choose_all(op, self.layout.table.numbered())) {
            // `from_slice` copies in bulk, whereas `clone` copies element by element.
            Ok(chosen) => SelectedReplicas { members: Members::from_slice(&chosen.members), ..*chosen },
            Err(error) => return Err(error.clone()),
        };
        Ok(ReplicationSet { snapshot: self, chosen })
    }
}

impl Snapshot {
    /// Returns the healthy ones among a key's `replicas`, or an error if they are too few.
    #[inline(always)]
    pub(super) fn choose_healthy(
        &self,
        replicas: &[u32],
        op: Operation,
        strategy: Strategy,
    ) -> Result<SelectedReplicas, RingError> {
        let healthy = |number: &&u32| self.health.serves(**number, op);
        let members: Members = replicas.iter().filter(healthy).copied().collect();
        let required = match strategy {
            Strategy::Quorum if members.len() == replicas.len() => self.quorum_of(members.len(), members.len()),
            Strategy::Quorum => {
                // As in Cortex, a READONLY instance that another one replaces does not raise the quorum.
                let is_replaced = |state| state == InstanceState::READONLY && op.extends(state);
                let counted = replicas.iter().filter(|number| !is_replaced(self.at(**number).state));
                self.quorum_of(counted.count(), members.len())
            }
            Strategy::IgnoreUnhealthy => 1,
        };
        match members.len().checked_sub(required) {
            Some(max_errors) => Ok(SelectedReplicas { members, max_errors, max_unavailable_zones: 0 }),
            None => Err(self.too_few(replicas, op, required, strategy)),
        }
    }

    /// Returns the quorum of a key that has this many `replicas`, of which `healthy` serve the operation.
    #[inline]
    pub(super) fn quorum_of(&self, replicas: usize, healthy: usize) -> usize {
        match self.placement() {
            Placement::Dskit => quorum(replicas, &self.layout.options),
            Placement::Cortex => healthy.max(self.layout.options.replication_factor) / 2 + 1,
        }
    }

    #[cold]
    fn too_few(&self, replicas: &[u32], op: Operation, required: usize, strategy: Strategy) -> RingError {
        let unhealthy = replicas.iter().filter(|number| !self.health.serves(**number, op));
        let unhealthy: Vec<Arc<str>> = unhealthy.map(|number| self.at(*number).addr.clone()).collect();
        match strategy {
            Strategy::Quorum => RingError::TooFewReplicas {
                required,
                found: replicas.len() - unhealthy.len(),
                zone_aware: self.layout.options.zone_awareness,
                unhealthy,
            },
            Strategy::IgnoreUnhealthy => RingError::NoReplica { unhealthy },
        }
    }

    /// Returns instances that together hold all keys, for operations on the whole ring. With zone awareness, a zone
    /// with any unhealthy instance is omitted entirely and counts against [`ReplicationSet::max_unavailable_zones`].
    ///
    /// The result is cached until an instance's health changes.
    ///
    /// # Errors
    /// Returns [`RingError`] if the ring is empty, or if so many instances or zones are unhealthy that keys may be
    /// missing.
    pub fn get_all(self: &Arc<Self>, op: Operation) -> Result<ReplicationSet, RingError> {
        SnapshotRef::from(self.clone()).into_all(op)
    }

    /// Returns the set that covers all keys of these instances, which must be in id order.
    pub(super) fn choose_all<'a>(
        &self,
        op: Operation,
        ring: impl Iterator<Item = (u32, &'a RingInstance)> + Clone,
    ) -> Result<SelectedReplicas, RingError> {
        if ring.clone().all(|(_, one)| one.tokens.is_empty()) {
            return Err(RingError::Empty);
        }
        let rf = self.layout.options.replication_factor.max(1);
        let strict =
            self.layout.options.lookup_strategy == LookupStrategy::Dskit || self.placement() == Placement::Cortex;
        let counts = |one: &RingInstance| strict || !one.tokens.is_empty();
        let all = || ring.clone().filter(|(_, one)| counts(one));
        let healthy = |number: u32| self.health.serves(number, op);
        if self.layout.options.zone_awareness {
            let mut failing: Vec<&str> =
                all().filter(|(number, _)| !healthy(*number)).map(|(_, one)| &*one.zone).collect();
            failing.sort_unstable();
            failing.dedup();
            let mut zones: Vec<&str> = all().map(|(_, one)| &*one.zone).collect();
            zones.sort_unstable();
            zones.dedup();
            let tolerated = zones.len().min(rf) / 2;
            let left = tolerated.checked_sub(failing.len()).ok_or(RingError::TooManyUnhealthy)?;
            let holds = |one: &RingInstance| failing.binary_search(&&*one.zone).is_err();
            let members = all().filter(|(_, one)| holds(one)).map(|(number, _)| number).collect();
            return Ok(SelectedReplicas { members, max_errors: 0, max_unavailable_zones: left });
        }
        let members: Members = all().map(|(number, _)| number).filter(|number| healthy(*number)).collect();
        let required = all().count().max(rf) - rf / 2;
        let max_errors = members.len().checked_sub(required).ok_or(RingError::TooManyUnhealthy)?;
        Ok(SelectedReplicas { members, max_errors, max_unavailable_zones: 0 })
    }
}
