//! Decides whether a node keeps values on disk.
//!
//! `memberlist.durable` is on by default, and takes effect on the nodes that can use a disk.

use crate::config::Config;

impl Config {
    /// Returns `true` if the node keeps the values of the gossip store in `node.data_dir`.
    pub(crate) fn has_disk(&self) -> bool {
        self.memberlist.durable && self.kv.uses_gossip() && self.disk_obstacles().next().is_none()
    }

    /// Returns the reasons why this node cannot use a disk, each with its remedy.
    pub(crate) fn disk_obstacles(&self) -> impl Iterator<Item = &'static str> + use<> {
        let is_unrecognizable = !self.memberlist.compact_gossip && self.memberlist.own_types_to_all;
        let obstacles = [
            (!cfg!(feature = "durable")).then_some("this program was built without the feature `durable`"),
            self.node.data_dir.is_empty().then_some("node.data_dir is not set; set it to a persistent directory"),
            self.node.observer.then_some("an observer (node.observer) passes on no values; turn one of them off"),
            is_unrecognizable
                .then_some("other members cannot recognize this node; turn compact_gossip on or own_types_to_all off"),
        ];
        obstacles.into_iter().flatten()
    }
}
