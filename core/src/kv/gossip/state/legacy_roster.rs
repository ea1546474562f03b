//! The roster in stored data of format 6 (see `docs/upgrades.md`), which names members by the checksum of their id.
//!
//! Nodes pass it on with their doubts. It stands in for the
//! [roster](crate::kv::gossip::durability::roster) of each scope until a round has replaced it.

use std::cmp::{Ordering, Reverse};

use prost::Message;
use serde::{Deserialize, Serialize};

const MAX_MEMBERS: usize = 1024;

/// See the [module](self). This is a wire format and a stored format. Times are Unix milliseconds.
#[derive(Clone, PartialEq, Eq, Message, Serialize, Deserialize)]
pub(crate) struct LegacyRoster {
    #[prost(fixed32, repeated, tag = "1")]
    pub(crate) members: Vec<u32>,
    #[prost(int64, tag = "2")]
    founded: i64,
    #[prost(int64, tag = "3")]
    changed: i64,
    /// The members that returned from a stop of all nodes with an empty disk. They do not count as reached.
    #[prost(fixed32, repeated, tag = "4")]
    pub(crate) emptied: Vec<u32>,
}

impl LegacyRoster {
    /// Keeps the latest version of the oldest roster. That of a node that has just started alone means nothing.
    pub(crate) fn merge(&mut self, other: &Self) {
        let rank = |roster: &Self| (roster.founded > 0, Reverse(roster.founded), roster.changed);
        if other.members.len().max(other.emptied.len()) > MAX_MEMBERS {
            return;
        }
        match rank(other).cmp(&rank(self)) {
            Ordering::Greater => self.clone_from(other),
            Ordering::Equal => {
                let is_emptied = |member: &u32| other.emptied.contains(member) || self.emptied.contains(member);
                self.emptied = self.members.iter().copied().filter(is_emptied).collect();
            }
            Ordering::Less => {}
        }
    }
}
