//! Finds the changes that a node has missed, by comparing digests with its peers.

pub(super) mod compact;
pub(super) mod digests;
pub(super) mod fallback;
mod key_digest;
mod large_records;
pub(super) mod sketch;
