//! Tests the membership core on a virtual network, with single messages, and with random bytes.
#![allow(clippy::unwrap_used)]

mod announcements;
mod broadcasts;
mod cluster;
mod crashes;
mod detection;
mod encryption;
mod fast_rejoin;
pub(super) mod fixture;
mod foreign_cluster;
mod former_members;
mod harness;
mod labels;
mod leave_checks;
mod limits;
mod path_checks;
mod probes;
mod properties;
mod rules;
mod size;
mod stalls;
mod writes;
mod zones;

const fn secs(seconds: u64) -> std::time::Duration {
    std::time::Duration::from_secs(seconds)
}
