//! Identifies each store request and the state machine that made it.

use std::sync::Arc;

use crate::migration::model::config::side::Side;

/// A state machine that makes store requests. The variants are in priority order: requesters that block users or a flip
/// come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Requester {
    Startup,
    Record,
    Restore,
    Flip,
    Removals,
    Unconfirmed,
    Repair,
    Backfill,
    Parity,
    Sweep,
    Sizes,
    StoreMismatch,
    Heartbeats,
    AfterCrash,
}

impl Requester {
    /// Returns the number of keys in flight at which this requester sends no further request.
    pub(crate) const fn limit(self) -> usize {
        match self {
            Self::Restore | Self::Backfill => 16,
            Self::Parity | Self::Sweep | Self::Repair => 8,
            Self::Unconfirmed | Self::Sizes | Self::AfterCrash => 4,
            // These need no limit. `Flip` makes at most two requests per prefix, the others one per ring or store.
            Self::Startup | Self::Record | Self::Flip | Self::Removals | Self::StoreMismatch | Self::Heartbeats => {
                usize::MAX
            }
        }
    }

    /// Returns whether this requester's store requests are retried during an outage, one at a time and with backoff. If
    /// not, the requester receives the error and continues without the result.
    pub(crate) const fn retries_outages(self) -> bool {
        matches!(self, Self::Restore | Self::Backfill | Self::Sweep | Self::Sizes)
    }

    /// Returns whether this requester's work grows with the number of keys. Its requests are then batched and paced.
    pub(crate) const fn is_bulk(self) -> bool {
        matches!(self, Self::Restore | Self::Repair | Self::Backfill | Self::Sweep | Self::Sizes | Self::AfterCrash)
    }
}

/// The purpose of a request. Ready requests are sent in this type's sort order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Job {
    /// Reads one store, before the primary is known.
    Startup(Side, StartupJob),
    /// Updates the migration record in one store.
    Record(Side),
    /// Reads the migration record in gossip, between visits.
    Lookout,
    Restore(RestoreJob),
    Flip(FlipJob),
    Removals(RemovalsJob),
    /// Checks the outcome of a change that got no response.
    Unconfirmed(Arc<str>),
    /// Overwrites a value in the secondary.
    Repair(Arc<str>),
    Backfill(BackfillJob),
    /// Reads a ring for a comparison.
    Parity(Reading, Arc<str>),
    Sweep(SweepJob),
    Sizes(SizesJob),
    /// Reads a ring from the secondary.
    StoreMismatch(Arc<str>),
    /// Samples a ring in the secondary.
    Heartbeats(Arc<str>),
    AfterCrash(AfterCrashJob),
}

impl Job {
    pub(crate) const fn requester(&self) -> Requester {
        match self {
            Self::Restore(_) => Requester::Restore,
            Self::Flip(_) => Requester::Flip,
            Self::Removals(_) => Requester::Removals,
            Self::Unconfirmed(_) => Requester::Unconfirmed,
            Self::Backfill(_) => Requester::Backfill,
            Self::Parity(..) => Requester::Parity,
            Self::Sweep(_) => Requester::Sweep,
            Self::Startup(..) => Requester::Startup,
            Self::Record(_) | Self::Lookout => Requester::Record,
            Self::Repair(_) => Requester::Repair,
            Self::Sizes(_) => Requester::Sizes,
            Self::StoreMismatch(_) => Requester::StoreMismatch,
            Self::Heartbeats(_) => Requester::Heartbeats,
            Self::AfterCrash(_) => Requester::AfterCrash,
        }
    }
}

/// A request that a starting node makes to learn which store the fleet reads.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StartupJob {
    Record,
    Ring(Arc<str>),
    /// Lists the keys under a prefix.
    Keys(String),
}

/// A store request made by a restore. Later steps sort first, so that values are not all held in memory at once.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RestoreJob {
    /// Merges the secondary's value into the primary.
    Write(Arc<str>),
    /// Reads a ring from the secondary.
    Ring(Arc<str>),
    /// Reads a ring from the secondary, for this node's instance only.
    Instance(Arc<str>),
    /// Reads any other key from the secondary.
    Read(Arc<str>),
    /// Lists the secondary's keys.
    Keys(String),
    /// Checks whether the primary has a ring and this node's instance in it.
    PrimaryRing(Arc<str>),
    /// Checks whether a key in the primary has live entries.
    PrimaryValue(Arc<str>),
    /// Lists the primary's keys.
    PrimaryKeys(String),
}

/// A store request made by a pending flip.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FlipJob {
    /// Reads the migration record in the new primary.
    Record,
    /// Lists a store's keys under a prefix.
    List(Side, String),
}

/// A read of a ring whose entries the primary may have removed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RemovalsJob {
    /// Reads the primary, to confirm what a watch delivered.
    Confirm(Arc<str>),
    /// Reads the ring from the given side, to track the entries that the opposite side lacks.
    Follow(Side, Arc<str>),
}

/// A store request made by the backfill. Later steps sort first, so that values are not all held in memory at once.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum BackfillJob {
    /// Reads a key from the secondary.
    Check(Arc<str>),
    /// Reads a key from the primary.
    Read(Arc<str>),
    /// Lists the primary's keys under a prefix.
    List(String),
}

/// A store request made by a sweep. Later steps sort first, so that values are not all held in memory at once.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SweepJob {
    Primary(Arc<str>),
    Secondary(Arc<str>),
    List(Side, String),
}

/// One of a comparison's reads of a key. Later reads sort first, so that started keys are finished first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reading {
    Last,
    Secondary,
    First,
}

/// A request that the size check sends to the primary. Reads sort before listings, so that started work is finished
/// first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SizesJob {
    Read(Arc<str>),
    List(String),
}

/// A store request made by the check for secondary-only keys, which runs after a fleet-wide crash with mirroring off.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AfterCrashJob {
    /// Reads a key from the secondary.
    Read(Arc<str>),
    /// Lists a store's keys.
    List(Side, String),
}
