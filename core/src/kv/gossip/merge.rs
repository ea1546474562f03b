//! Merges local writes and the updates of peers into the stored state, and expires removals.

pub(super) mod combine;
mod delete;
pub(super) mod order;
pub(super) mod receive;
pub(super) mod recreation;
mod removals;
mod sweep;
pub(super) mod update;
mod withdrawal;
pub(super) mod write;
