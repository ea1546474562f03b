//! Three processes with `memberlist.durable`, which are all killed or whose disks fail.
//!
//! After each stop, two agents start first and must have every confirmed change. `kill -9` leaves the page cache
//! intact, so the soak detects a change that was not written, but not one that was written without a sync. The full and
//! the read-only disk need a mount namespace.

mod faults;
mod full_stops;

use annulus::JSON_PREFIX;

const NODES: usize = 3;

fn key_path(name: &str) -> String {
    format!("/api/v1/kv/{JSON_PREFIX}{name}")
}

/// Returns the path for a change that waits for this many disks, for as long as the API allows.
fn confirmed_path(name: &str, disks: usize) -> String {
    format!("{}?disks={disks}&within_ms=8000", key_path(name))
}
