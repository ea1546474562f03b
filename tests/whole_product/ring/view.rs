//! What a node shows through its public interface.

use std::sync::Arc;

use annulus::ring::{RingInstance, Snapshot};
use annulus::swim::Member;
use annulus::testing::RING;
use annulus::{Node, NotReady, Operation, Problem};

use super::setup::id;

/// The number of keys whose lookups are compared. They are spread evenly over the token space.
const KEYS: u32 = 8;

/// A node has declared a member dead.
#[derive(Clone, Copy)]
pub(super) struct Verdict {
    pub(super) observer: usize,
    pub(super) member: usize,
}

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

    pub(super) fn member(&self, number: usize) -> Option<Arc<Member>> {
        let name = id(number);
        self.node.members().list.iter().find(|member| member.name.as_str() == name).cloned()
    }
}
