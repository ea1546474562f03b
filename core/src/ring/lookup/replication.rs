//! Replication strategies and lookup errors.

use std::fmt;
use std::sync::Arc;

use super::topology::Members;

/// How many replicas of a key must be healthy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Strategy {
    /// A majority of the replica set or of the replication factor, whichever is larger.
    #[default]
    Quorum,
    /// One healthy replica is enough.
    IgnoreUnhealthy,
}

/// The instances selected by a lookup, and the failures tolerated.
#[derive(Clone, Debug)]
pub(crate) struct SelectedReplicas {
    pub(crate) members: Members,
    pub(crate) max_errors: usize,
    pub(crate) max_unavailable_zones: usize,
}

/// An error from a ring lookup. The messages match dskit's, because dashboards and alerts depend on them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RingError {
    /// No instance owns a token: none has joined yet, or the ring has not been read.
    #[error("empty ring")]
    Empty,
    /// Too many instances or zones of the whole ring are unhealthy.
    #[error("too many unhealthy instances in the ring")]
    TooManyUnhealthy,
    /// Too few replicas of a key are healthy.
    #[error(
        "at least {required} live replicas required{}, could only find {found}{}",
        if *.zone_aware { " across different availability zones" } else { "" },
        Unhealthy(.unhealthy)
    )]
    TooFewReplicas {
        /// The number of healthy replicas required.
        required: usize,
        /// The number of healthy replicas found.
        found: usize,
        /// Whether replicas are spread over zones.
        zone_aware: bool,
        /// Addresses of the replicas that are not healthy.
        unhealthy: Vec<Arc<str>>,
    },
    /// No partition is ACTIVE.
    #[error("no active partition found")]
    NoActivePartition,
    /// No replica of a key is healthy.
    #[error("at least 1 healthy replica required, could only find 0{}", Unhealthy(.unhealthy))]
    NoReplica {
        /// Addresses of the replicas that are not healthy.
        unhealthy: Vec<Arc<str>>,
    },
}

/// Formats the list of unhealthy replicas at the end of an error message.
struct Unhealthy<'a>(&'a [Arc<str>]);

impl fmt::Display for Unhealthy<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, addr) in self.0.iter().enumerate() {
            f.write_str(if index == 0 { " - unhealthy instances: " } else { "," })?;
            f.write_str(addr)?;
        }
        Ok(())
    }
}
