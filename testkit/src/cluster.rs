//! Clusters of nodes: in this process, in virtual time, or as processes on simulated hosts.

pub mod agent;
pub mod disk_fleet;
pub mod fleet;
#[cfg(feature = "virtual-time")]
pub mod guided;
pub mod hosts;
pub mod manifests;
pub mod mixed_partitions;
pub mod monitored;
pub mod runtime_file;
pub mod simulation;
pub mod with_dskit;
