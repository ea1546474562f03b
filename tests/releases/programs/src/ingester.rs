//! A log service that keeps three copies of each line, in three zones. See `README.md`.

pub mod actor;
pub mod http;
pub mod log;
pub mod replication;
