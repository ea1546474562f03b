//! The problems that a migration reports to the operator.

/// The kinds of problem that a migration can have. Each has a problem code of the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MigrationFault {
    /// Other instances use this node's secondary store as their primary.
    FleetOnOtherStore,
    /// A flip by the runtime file has waited for its gates for a heartbeat timeout.
    FlipBlocked,
    /// A node that had flipped has vanished, which keeps repair off.
    FlippedNodeMissing,
    /// Instances write to the secondary store but are not in the primary.
    ForeignInstances,
    /// A store's access rules hide keys from this node.
    KeysHidden,
    /// Writes to the secondary store are late.
    MirrorBehind,
    /// The secondary store has keys that the primary lacks.
    OnlyInOtherStore,
    /// The store from which gossip must be restored is unreachable.
    RestoreWaits,
    /// Application values differ between the stores, and the operator must decide.
    ValuesDiffer,
}

/// A current problem with the migration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MigrationProblem {
    /// The kind of problem, which selects its problem code.
    pub code: MigrationFault,
    /// The affected ring key or store.
    pub subject: String,
    /// A message with the problem, its impact and the remedy.
    pub text: String,
}
