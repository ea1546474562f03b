//! Sends changes to peers: by broadcast, by push/pull, and directly for a confirmation.

mod absence;
mod broadcasts;
pub(super) mod confirm;
pub(super) mod duplicates;
pub(super) mod push_pull;
mod readable_copy;
pub(super) mod repetition;
