//! The `kv`, `memberlist`, `rings` and `partition_rings` sections of the configuration.

pub(super) mod kv;
pub(super) mod memberlist;
pub(super) mod partition_rings;
pub(super) mod rings;
