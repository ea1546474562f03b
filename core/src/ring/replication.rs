//! How many replicas must be healthy, and what a ring says when too few are.

use std::fmt;
use std::sync::Arc;

use super::topology::Members;

/// How many replicas of a key must be healthy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Strategy {
    /// A majority of the replica set, and at least of the replication factor.
    #[default]
    Quorum,
    /// One.
    IgnoreUnhealthy,
}

/// What was chosen of a ring.
#[derive(Clone, Debug)]
pub(super) struct Chosen {
    pub(super) members: Members,
    pub(super) max_errors: usize,
    pub(super) max_unavailable_zones: usize,
}

/// Why a ring has no answer. The texts are dskit's, which dashboards and alerts match on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RingError {
    /// Nobody owns a token: no instance has joined yet, or the ring has not been read.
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
        /// How many must be healthy.
        required: usize,
        /// How many are.
        found: usize,
        /// Whether replicas are spread over zones.
        zone_aware: bool,
        /// Addresses of the replicas that are not healthy.
        unhealthy: Vec<Arc<str>>,
    },
    /// No partition takes writes.
    #[error("no active partition found")]
    NoActivePartition,
    /// No replica of a key is healthy.
    #[error("at least 1 healthy replica required, could only find 0{}", Unhealthy(.unhealthy))]
    NoReplica {
        /// Addresses of the replicas that are not healthy.
        unhealthy: Vec<Arc<str>>,
    },
}

/// The tail of an error: which replicas are unhealthy.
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
