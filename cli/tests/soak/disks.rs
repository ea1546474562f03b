//! Three processes with `memberlist.durable`, which are all killed or whose disks fail.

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
