//! Merges local writes and the updates of peers into the stored state, and expires removals.

pub(super) mod admission;
pub(super) mod combine;
pub(super) mod commit;
pub(super) mod decode;
mod delete;
pub(crate) mod keyless;
mod mirrored;
pub(super) mod order;
pub(super) mod outcome;
pub(super) mod receive;
pub(super) mod recreation;
pub(super) mod removals;
pub(super) mod row;
mod sweep;
pub(super) mod update;
mod withdrawal;
mod write;
