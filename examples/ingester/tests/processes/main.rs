//! Runs the service as real processes with real disks, while clients write and read.
//!
//! The clients keep their own ledger. Every read that succeeds must return every line that was acknowledged before it
//! began, and no request may fail while at most one zone is down.

#![allow(clippy::unwrap_used)]

mod careless;
mod clients;
mod disks;
mod fleet;
mod migration;
mod upgrade;
