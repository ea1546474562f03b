//! Key lookups: immutable snapshots, token ownership, replication and shuffle sharding.

pub(super) mod instance_table;
pub mod operation;
pub mod options;
pub mod placement;
pub mod ranges;
pub mod reference;
pub mod replication;
pub(super) mod ring_instance;
pub(super) mod shuffle;
pub mod snapshot;
pub(super) mod topology;
