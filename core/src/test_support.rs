//! Helpers that the tests of several packages share. Requires the feature `test-support`.

#![allow(clippy::disallowed_methods, clippy::unwrap_used, reason = "test code may read clocks and panic")]

#[cfg(any(test, feature = "rows"))]
pub mod fuzz;
pub mod growth;
pub mod label_step;
pub mod members;
pub mod seeds;
pub mod shard_history;
