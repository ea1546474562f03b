//! Merges local writes and the updates of peers into the stored state, and expires removals.

pub(super) mod combine;
mod delete;
pub(crate) mod keyless;
mod mirrored;
pub(super) mod order;
pub(super) mod receive;
pub(super) mod recreation;
mod removals;
pub(super) mod row;
mod sweep;
pub(super) mod update;
mod withdrawal;
pub(super) mod write;
