//! The health of instances and rings: store outages, clock skew, future heartbeats, the verdict and merged clusters.

pub mod clock;
pub mod clock_offset;
pub mod late_heartbeats;
pub mod membership;
pub mod merge_detector;
pub(super) mod sightings;
pub mod verdict;
