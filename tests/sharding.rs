//! Shard tables: handoff, leases and settings, through the public API.

mod activity;
mod counters;
mod full_stops;
mod handoff;
mod hot_spots;
mod identity;
mod journal;
mod kubernetes;
mod labels;
mod lease_moves;
mod leases;
mod leaves;
mod messages;
mod minority;
mod mixed_balancing;
mod namespaces;
mod owners;
mod pauses;
mod processes;
mod servers;
mod settings;
mod span_chains;
mod states;
mod stops;
mod threads;
mod traces;
