//! Long-running tests: thousands of faults, fleets of processes and minutes of suspension. Each soak is one test.
//! `cargo test --test soak` runs a short version of each, and `scripts/soak NAME` runs one in full. Its last line
//! starts with `SOAK` and has the figures for `tests/results.md`.
//!
//! The short versions take about 90 seconds in total, mostly spent waiting for processes and heartbeat timeouts.

#![cfg(unix)]
#![allow(clippy::unwrap_used)]

mod agents;
mod alerts;
mod chaos;
mod compaction;
mod confirmed;
mod convergence;
mod descriptors;
mod disks;
mod guided;
mod image;
mod kills;
mod leader;
mod limits;
mod migrate;
mod mixed;
mod neighbours;
mod processes;
mod replay;
mod scaling;
mod suspended;
mod upgrade;
mod writer;

/// Returns whether to run the full soak instead of the short version.
fn is_whole() -> bool {
    std::env::var_os("ANNULUS_SOAK").is_some_and(|value| value == "whole")
}

/// Selects the value for the short or the full version.
fn sized<T>(short: T, whole: T) -> T {
    if is_whole() { whole } else { short }
}
