//! What runs long: thousands of faults, fleets of processes, minutes of suspension. Each soak is one test. In a test
//! run it does a short share of its work; `scripts/soak NAME` does all of it, and its last line, which begins with
//! `SOAK`, has the figures for `docs/testing.md`.
//!
//! The short shares take about a minute and a half together, most of it waiting for processes and for heartbeats to
//! grow old.

#![cfg(unix)]
#![allow(clippy::unwrap_used)]

mod agents;
mod alerts;
mod chaos;
mod compaction;
mod consul_cluster;
mod convergence;
mod descriptors;
mod guided;
mod image;
mod kills;
mod leader;
mod led;
mod mixed;
mod neighbours;
mod processes;
mod replay;
mod suspended;
mod upgrade;
mod writer;

/// Whether all of a soak is wanted, and not a short share.
fn is_whole() -> bool {
    std::env::var_os("ANNULUS_SOAK").is_some_and(|value| value == "whole")
}

/// One of two sizes.
fn sized<T>(short: T, whole: T) -> T {
    if is_whole() { whole } else { short }
}
