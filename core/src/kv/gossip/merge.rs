//! Merges local writes and the updates of peers into the stored state, and expires removals.

pub(super) mod combine;
mod delete;
mod mirrored;
pub(super) mod order;
pub(super) mod receive;
pub(super) mod recreation;
mod removals;
mod sweep;
pub(super) mod update;
pub(super) mod write;
