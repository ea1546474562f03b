//! The actors that watch rings and maintain this node's instances and partitions in them.

pub(crate) mod heartbeat;
pub(crate) mod partitions;
pub(crate) mod published;
pub(crate) mod watcher;
