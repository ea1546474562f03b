//! Shard tables: handoff, leases and settings, through the public API.

mod activity;
mod counters;
mod failover;
mod full_stops;
mod handoff;
mod hot_spots;
#[cfg(feature = "slow")]
mod identity;
mod journal;
mod keys;
#[cfg(feature = "slow")]
mod kubernetes;
mod labels;
#[cfg(feature = "slow")]
mod large_tables;
mod lease_moves;
mod leases;
mod leaves;
mod messages;
mod minority;
mod mixed_balancing;
mod namespaces;
mod owners;
mod pauses;
#[cfg(feature = "slow")]
mod processes;
mod servers;
mod settings;
mod span_chains;
mod states;
mod stops;
mod threads;
mod traces;
