//! A log service that keeps three copies of each line, in three zones. See `README.md`.

pub mod http;
pub mod import;
pub mod line;
pub mod replication;
