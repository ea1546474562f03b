//! Node methods that apply only to gossip: write confirmation, encryption keys, cluster labels and metadata.

mod absence;
mod catch_up;
pub(super) mod confirm;
pub(super) mod disks;
pub(super) mod keys;
pub(crate) mod labels;
pub(super) mod metadata;
mod tally;
