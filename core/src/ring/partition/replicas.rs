//! Selects the healthy owners of a partition.

use std::sync::Arc;

use super::desc::{PartitionState, instance_of};
use super::ring::PartitionRing;
use crate::ring::lookup::operation::Operation;
use crate::ring::lookup::reference::SnapshotRef;
use crate::ring::lookup::replication::{RingError, SelectedReplicas};
use crate::ring::lookup::ring_instance::RingInstance;
use crate::ring::lookup::snapshot::{ReplicationSet, Snapshot};

/// A partition and the instances that serve it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PartitionReplicas {
    /// The partition's number.
    pub partition: i32,
    /// The healthy owners. A response from one is enough.
    pub replicas: ReplicationSet,
}

impl PartitionRing {
    /// Returns the ids of a partition's owners, in order. If instances own several partitions, each id has the form
    /// `instance/partition`.
    #[must_use]
    pub fn owners(&self, partition: i32) -> &[Arc<str>] {
        self.owners.get(partition)
    }

    /// Returns the owners of a partition that can serve `op`, according to the instance ring `instances`.
    ///
    /// Each owner holds the whole partition, so all but one may fail, or all but one zone if they span zones. If
    /// instances own several partitions, one owner per zone is returned. A writable instance is preferred, then the one
    /// with the highest number at the end of its id.
    ///
    /// # Errors
    /// Returns [`RingError::NoReplica`] if no owner can serve the operation.
    pub fn replicas(
        &self,
        partition: i32,
        instances: &Arc<Snapshot>,
        op: Operation,
    ) -> Result<ReplicationSet, RingError> {
        SnapshotRef::from(instances.clone()).partition_replicas(self, partition, op)
    }

    /// Returns the replicas of every ACTIVE or INACTIVE partition, in numeric order. Use this to read all data.
    ///
    /// # Errors
    /// Returns the number of the first partition without a healthy owner, and its error.
    pub fn all_replicas(
        &self,
        instances: &Arc<Snapshot>,
        op: Operation,
    ) -> Result<Vec<PartitionReplicas>, (i32, RingError)> {
        SnapshotRef::from(instances.clone()).all_partition_replicas(self, op)
    }
}

impl SnapshotRef<Snapshot> {
    /// Like [`PartitionRing::replicas`] with this snapshot as the instance ring. The result clones this reference.
    ///
    /// # Errors
    /// As [`PartitionRing::replicas`].
    pub fn partition_replicas(
        &self,
        ring: &PartitionRing,
        partition: i32,
        op: Operation,
    ) -> Result<ReplicationSet, RingError> {
        let mut found: Vec<(u32, &RingInstance)> = Vec::new();
        let mut unhealthy = Vec::new();
        for owner in ring.owners(partition) {
            let id = instance_of(owner, partition);
            let shared = id.len() < owner.len();
            let Some(number) = self.number_of(id) else { continue };
            let one = self.at(number);
            if !self.is_healthy(id, op) {
                unhealthy.push(one.addr.clone());
                continue;
            }
            let rival = found.iter_mut().find(|(_, other)| shared && other.zone == one.zone);
            match rival {
                Some(rival) if preference(one) >= preference(rival.1) => *rival = (number, one),
                Some(_) => {}
                None => found.push((number, one)),
            }
        }
        if found.is_empty() {
            return Err(RingError::NoReplica { unhealthy });
        }
        let mut zones: Vec<&str> = found.iter().map(|(_, one)| &*one.zone).collect();
        zones.sort_unstable();
        zones.dedup();
        let (max_errors, max_unavailable_zones) = match zones.len() {
            1 => (found.len() - 1, 0),
            zones => (0, zones - 1),
        };
        let members = found.iter().map(|(number, _)| *number).collect();
        let chosen = SelectedReplicas { members, max_errors, max_unavailable_zones };
        Ok(ReplicationSet { snapshot: self.clone(), chosen })
    }

    /// Like [`PartitionRing::all_replicas`] with this snapshot as the instance ring. The results clone this reference.
    ///
    /// # Errors
    /// As [`PartitionRing::all_replicas`].
    pub fn all_partition_replicas(
        &self,
        ring: &PartitionRing,
        op: Operation,
    ) -> Result<Vec<PartitionReplicas>, (i32, RingError)> {
        let is_read = |state| matches!(state, PartitionState::Active | PartitionState::Inactive);
        let partitions = ring.desc().live().filter(|(_, one)| is_read(one.state));
        let replicas = partitions.map(|(partition, _)| match self.partition_replicas(ring, partition, op) {
            Ok(replicas) => Ok(PartitionReplicas { partition, replicas }),
            Err(error) => Err((partition, error)),
        });
        replicas.collect()
    }
}

/// Returns the sort key among the owners in a zone. The greatest is preferred.
fn preference(one: &RingInstance) -> (bool, u64) {
    let number = one.id.rsplit_once('-').and_then(|(_, number)| number.parse().ok());
    (!one.read_only, number.unwrap_or(u64::MAX))
}
