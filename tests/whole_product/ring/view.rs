//! What a node shows through its public interface.

use std::net::SocketAddr;
use std::sync::Arc;

use annulus::ring::{RingInstance, Snapshot};
use annulus::testing::RING;
use annulus::{Node, NotReady, Operation, Problem};

use super::setup::id;

/// The number of keys whose lookups are compared. They are spread evenly over the token space.
const KEYS: u32 = 8;

pub(super) struct View<'a> {
    pub(super) number: usize,
    node: &'a Node,
    ring: Arc<Snapshot>,
}

impl<'a> View<'a> {
    pub(super) fn of(number: usize, node: &'a Node) -> Self {
        Self { number, node, ring: node.ring(RING).unwrap().snapshot() }
    }

    pub(super) fn entry(&self, instance: usize) -> Option<&RingInstance> {
        self.ring.instance(&id(instance))
    }

    /// Returns whether lookups for this operation return the instance.
    pub(super) fn uses(&self, instance: usize, operation: Operation) -> bool {
        self.ring.is_healthy(&id(instance), operation)
    }

    /// Returns the replicas of some keys, or `None` for a key without a quorum.
    pub(super) fn lookups(&self) -> Vec<Option<Vec<String>>> {
        let replicas = |key| Some(self.ring.get(key, Operation::Write).ok()?.ids().map(str::to_owned).collect());
        (0..KEYS).map(|index| replicas(index * (u32::MAX / KEYS))).collect()
    }

    pub(super) fn ready(&self) -> Result<(), Vec<NotReady>> {
        self.node.ready()
    }

    pub(super) fn problems(&self) -> Vec<Problem> {
        self.node.problems()
    }

    /// Returns the address under which this node knows a member, alive or not.
    pub(super) fn member_address(&self, member: usize) -> Option<SocketAddr> {
        let name = id(member);
        self.node.members().list.iter().find(|member| member.name.as_str() == name)?.socket_addr()
    }
}
