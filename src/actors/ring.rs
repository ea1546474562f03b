//! The actors that watch rings and maintain this node's partitions in them.

mod other_name;
pub(crate) mod partitions;
pub(crate) mod published;
pub(crate) mod watcher;
