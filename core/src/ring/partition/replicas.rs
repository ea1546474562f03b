//! Which owners of a partition serve.

use std::sync::Arc;

use super::desc::PartitionState;
use super::ring::PartitionRing;
use crate::ring::operation::Operation;
use crate::ring::replication::{Chosen, RingError};
use crate::ring::ring_instance::RingInstance;
use crate::ring::snapshot::{ReplicationSet, Snapshot};

/// A partition, and who serves it.
#[derive(Clone, Debug)]
pub struct PartitionReplicas {
    /// Its number.
    pub partition: i32,
    /// Its owners. One of them is enough.
    pub replicas: ReplicationSet,
}

impl PartitionRing {
    /// The ids of the owners of a partition, in order. Where instances own several partitions each id ends with a slash
    /// and the number of the partition.
    #[must_use]
    pub fn owners(&self, partition: i32) -> &[Arc<str>] {
        self.owners.get(partition)
    }

    /// The instances that own a partition and serve the operation, by the instance ring that they are in. Each of them
    /// has all of it, so all but one may fail: as many zones but one, where they are in different ones. Where instances
    /// own several partitions one of each zone is named: one that takes writes, too, if there is any, and of those the
    /// one with the highest number.
    ///
    /// # Errors
    /// [`RingError::NoReplica`] when no owner serves.
    pub fn replicas(
        &self,
        partition: i32,
        instances: &Arc<Snapshot>,
        op: Operation,
    ) -> Result<ReplicationSet, RingError> {
        let (mut found, mut unhealthy): (Vec<(u32, &RingInstance, bool)>, _) = (Vec::new(), Vec::new());
        for id in self.owners(partition) {
            let (id, shared) = match id.rsplit_once('/') {
                Some((instance, of)) if of.parse() == Ok(partition) => (instance, true),
                _ => (&**id, false),
            };
            let Some(number) = instances.number_of(id) else { continue };
            let one = instances.at(number);
            if !instances.is_healthy(id, op) {
                unhealthy.push(one.addr.clone());
                continue;
            }
            let rival = found.iter_mut().find(|(_, other, _)| shared && other.zone == one.zone);
            match rival {
                Some(rival) if preference(one) >= preference(rival.1) => *rival = (number, one, shared),
                Some(_) => {}
                None => found.push((number, one, shared)),
            }
        }
        if found.is_empty() {
            return Err(RingError::NoReplica { unhealthy });
        }
        let mut zones: Vec<&str> = found.iter().map(|(_, one, _)| &*one.zone).collect();
        zones.sort_unstable();
        zones.dedup();
        let (max_errors, max_unavailable_zones) = match zones.len() {
            1 => (found.len() - 1, 0),
            zones => (0, zones - 1),
        };
        let members = found.iter().map(|(number, ..)| *number).collect();
        let chosen = Chosen { members, max_errors, max_unavailable_zones };
        Ok(ReplicationSet { snapshot: instances.clone(), chosen })
    }

    /// The same for all partitions that something was written to, in the order of their numbers: who to ask to read
    /// everything.
    ///
    /// # Errors
    /// The number of the first partition that nobody serves, with the error.
    pub fn all_replicas(
        &self,
        instances: &Arc<Snapshot>,
        op: Operation,
    ) -> Result<Vec<PartitionReplicas>, (i32, RingError)> {
        let is_read = |state| matches!(state, PartitionState::Active | PartitionState::Inactive);
        let partitions = self.desc().live().filter(|(_, one)| is_read(one.state));
        let replicas = partitions.map(|(partition, _)| match self.replicas(partition, instances, op) {
            Ok(replicas) => Ok(PartitionReplicas { partition, replicas }),
            Err(error) => Err((partition, error)),
        });
        replicas.collect()
    }
}

/// Who is asked first of several in a zone: the greater one.
fn preference(one: &RingInstance) -> (bool, u64) {
    let number = one.id.rsplit_once('-').and_then(|(_, number)| number.parse().ok());
    (!one.read_only, number.unwrap_or(u64::MAX))
}
