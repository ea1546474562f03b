//! The last stable membership. A node that reaches no more than half of it may lack the changes of the others.
//!
//! Members are named by the checksum of their id. Only a node that reaches most of them may add or drop one, so nodes
//! that join a minority do not make it a majority.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use prost::Message;
use serde::{Deserialize, Serialize};

use super::fleet::Fleet;

/// Maximum number of members. A larger fleet is judged by that many of them.
const MAX_MEMBERS: usize = 1024;

/// See the [module](self). This is a wire format and a stored format. Times are Unix milliseconds.
#[derive(Clone, PartialEq, Eq, Message, Serialize, Deserialize)]
pub(crate) struct Roster {
    #[prost(fixed32, repeated, tag = "1")]
    members: Vec<u32>,
    #[prost(int64, tag = "2")]
    founded: i64,
    #[prost(int64, tag = "3")]
    changed: i64,
}

/// The part of a [`Roster`] that is alive.
#[derive(Clone, Copy)]
pub(crate) struct Reach {
    pub(crate) live: usize,
    pub(crate) total: usize,
}

impl Reach {
    pub(crate) const fn is_minority(self) -> bool {
        self.total > 0 && 2 * self.live <= self.total
    }
}

impl Roster {
    pub(crate) fn reach(&self, fleet: &Fleet) -> Reach {
        let live = self.members.iter().filter(|member| fleet.holders.contains(member)).count();
        Reach { live, total: self.remaining(fleet).count() }
    }

    /// Adds new members and drops those that have left. Failed ones are dropped once the fleet `is_stable`.
    pub(crate) fn follow(&mut self, unix_millis: i64, fleet: &Fleet, is_stable: bool) {
        if self.reach(fleet).is_minority() {
            self.members = self.remaining(fleet).collect();
            return;
        }
        let mut members = fleet.holders.clone();
        if !is_stable {
            members.extend(self.remaining(fleet));
        }
        self.replace(unix_millis, &members);
    }

    pub(crate) fn replace(&mut self, unix_millis: i64, members: &BTreeSet<u32>) {
        let members: Vec<u32> = members.iter().copied().take(MAX_MEMBERS).collect();
        if members == self.members {
            return;
        }
        if self.founded == 0 {
            self.founded = unix_millis;
        }
        self.changed = unix_millis.max(self.changed.saturating_add(1));
        self.members = members;
    }

    /// Keeps the latest version of the oldest roster. That of a node that has just started alone means nothing.
    pub(crate) fn merge(&mut self, other: &Self) {
        let rank = |roster: &Self| (roster.founded > 0, Reverse(roster.founded), roster.changed);
        if other.members.len() <= MAX_MEMBERS && rank(other) > rank(self) {
            self.clone_from(other);
        }
    }

    fn remaining(&self, fleet: &Fleet) -> impl Iterator<Item = u32> {
        let remains = |member: &u32| fleet.holders.contains(member) || !fleet.former_holders.contains(member);
        self.members.iter().copied().filter(remains)
    }
}
