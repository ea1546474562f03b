//! The phase of the disk's copy of one scope.

use super::record::Record;
use super::report::Unloaded;
use super::rows::RowFault;
use super::task::Replaced;
use super::verdict::Wait;
use crate::wire::node_checksum;

/// The disk's copy of a scope.
#[derive(Debug, Default)]
pub(crate) struct Saved {
    pub(crate) phase: Phase,
    pub(crate) record: Record,
    /// The keys that the next write removes from the disk.
    pub(crate) replaced: Option<Replaced>,
    /// Whether the last read failed or hangs. The node may then catch up from a source, and load later.
    pub(crate) is_unreadable: bool,
    /// Whether the node has decided to merge keys from its disk.
    pub(crate) has_loaded: bool,
    /// The record as it was on the disk, once all its keys are loaded.
    pub(crate) loaded: Option<Record>,
    /// Whether the disk names other members, and the node has met none since it loaded.
    pub(crate) is_unchecked: bool,
    pub(crate) is_forced: bool,
    /// See [`Unloaded::has_other_keys`].
    pub(crate) has_other_keys: bool,
    /// The store's mark at which a leaving node has passed on its disk: others have saved all its changes.
    pub(crate) passed_on_at: Option<u64>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The node has no disk.
    #[default]
    Off,
    Unopened,
    Waiting(Wait),
    Loading(Loading),
    /// The store rejected this row, and possibly others. A write could overwrite the only copy.
    Rejected(RejectedRow),
    Writing,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Loading {
    pub(crate) after: String,
    pub(crate) keys: usize,
    pub(crate) rejected: Option<RejectedRow>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RejectedRow {
    pub(crate) key: String,
    pub(crate) fault: RowFault,
}

impl Saved {
    /// Returns the id of the disk's copy, once the copy in memory contains it.
    pub(crate) fn id(&self) -> Option<u64> {
        (self.phase == Phase::Writing).then_some(self.record.id)
    }

    /// Returns `true` if the disk may have keys that are not in memory.
    pub(crate) const fn is_pending(&self) -> bool {
        !matches!(self.phase, Phase::Off | Phase::Writing)
    }

    pub(crate) const fn is_loading(&self) -> bool {
        matches!(self.phase, Phase::Loading(_)) && !self.is_unreadable
    }

    /// Describes a disk that peers should wait for.
    pub(crate) fn unloaded(&self) -> Option<Unloaded> {
        (self.is_pending() && !self.is_unreadable).then(|| Unloaded {
            time: (self.phase != Phase::Unopened).then_some(self.record.time),
            kept_since: self.record.lineage.kept_since,
            members: self.record.members.clone(),
            writer: Some(node_checksum(&self.record.owner.node)),
            roster: self.record.lineage.roster_version(),
            has_other_keys: self.has_other_keys,
        })
    }

    /// Ends a wait on an operator's order. Returns `true` if the disk will be loaded first.
    pub(crate) fn force(&mut self) -> bool {
        let was_forced = std::mem::replace(&mut self.is_forced, true);
        !was_forced && matches!(self.phase, Phase::Waiting(_))
    }
}
