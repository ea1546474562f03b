//! The state machines. Each borrows the shared state for one step, and notifies the others through signals.

pub(super) mod access;
pub(super) mod backfill;
pub(super) mod flip;
pub(super) mod heartbeats;
pub(super) mod parity;
pub(super) mod read;
pub(super) mod removals;
pub(super) mod repair;
pub(super) mod reporter;
pub(super) mod restore;
pub(super) mod startup;
pub(super) mod store_mismatch;
pub(super) mod sweep;
pub(super) mod write_path;
