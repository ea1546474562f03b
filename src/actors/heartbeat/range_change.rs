//! Changes in key ownership, from the view of one node.

use std::sync::Arc;

use annulus_core::ring::{RangeMove, Shift, Snapshot};

/// The key ranges that a node gained and lost between two snapshots of a ring.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RangeChange {
    /// The ring before the change.
    pub before: Arc<Snapshot>,
    /// The ring after the change. Pass it to [`ranges_since`](crate::RingHandle::ranges_since) to continue from here.
    pub snapshot: Arc<Snapshot>,
    /// The id of this node's instance.
    pub id: Arc<str>,
    /// The affected ranges in key order, each with its replicas before and after. Never empty.
    pub moves: Vec<RangeMove>,
}

impl RangeChange {
    /// Returns the ranges for which this node became a replica. Each lists the previous replicas.
    pub fn gained(&self) -> impl Iterator<Item = &RangeMove> {
        self.with(Shift::Gained)
    }

    /// Returns the ranges for which this node stopped being a replica. Each lists the new replicas.
    pub fn lost(&self) -> impl Iterator<Item = &RangeMove> {
        self.with(Shift::Lost)
    }

    fn with(&self, shift: Shift) -> impl Iterator<Item = &RangeMove> {
        self.moves.iter().filter(move |one| one.shift(&self.id) == Some(shift))
    }
}
