//! Shard tables: handoff, leases and settings, through the public API.

mod counters;
mod handoff;
mod identity;
mod kubernetes;
mod lease_moves;
mod leases;
mod servers;
mod settings;
