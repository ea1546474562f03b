//! Shard tables: handoff, leases and settings, through the public API.

mod counters;
mod handoff;
mod identity;
mod leases;
mod servers;
mod settings;
