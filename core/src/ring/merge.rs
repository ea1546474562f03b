//! Merging of ring values: the join, dskit's merge, and the admission of entries from peers.

pub mod admission;
pub mod dskit;
pub mod future_timestamps;
pub mod lattice;
pub mod rules;
pub(super) mod rules_codec;
