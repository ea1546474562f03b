//! The last stable membership. A node that reaches no more than half of it may lack the changes of the others.
//!
//! Members are named by the checksum of their id. Only a node that reaches most of them may add or drop one, so nodes
//! that join a minority do not make it a majority.

use std::cmp::{Ordering, Reverse};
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
    /// The members that returned from a stop of all nodes with an empty disk. They do not count as reached.
    #[prost(fixed32, repeated, tag = "4")]
    emptied: Vec<u32>,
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
        let counts = |member: &&u32| fleet.holders.contains(member) && !self.emptied.contains(member);
        let live = self.members.iter().filter(counts).count();
        Reach { live, total: self.remaining(fleet).count() }
    }

    /// Adds new members and drops those that have left. Failed ones are dropped once the fleet `is_stable`. `run` is
    /// the time since which some member has always been running.
    pub(crate) fn follow(&mut self, unix_millis: i64, fleet: &Fleet, is_stable: bool, run: i64) {
        if self.reach(fleet).is_minority() {
            self.members = self.remaining(fleet).collect();
            return;
        }
        let mut members = fleet.holders.clone();
        if !is_stable {
            members.extend(self.remaining(fleet));
        }
        let is_current = self.emptied.is_empty() && self.changed >= run.min(unix_millis);
        if !is_current || !members.iter().take(MAX_MEMBERS).eq(&self.members) {
            self.replace(unix_millis, &members);
        }
    }

    /// Returns `true` if the roster counts on the disk that `member` had before the run that began at this time.
    pub(crate) fn counts_on(&self, member: u32, run: i64) -> bool {
        self.changed < run && self.members.contains(&member) && !self.emptied.contains(&member)
    }

    pub(crate) fn add_emptied(&mut self, members: &[u32]) {
        let is_emptied = |member: &u32| members.contains(member) || self.emptied.contains(member);
        self.emptied = self.members.iter().copied().filter(is_emptied).collect();
    }

    pub(crate) fn replace(&mut self, unix_millis: i64, members: &BTreeSet<u32>) {
        if self.founded == 0 {
            self.founded = unix_millis;
        }
        self.changed = unix_millis.max(self.changed.saturating_add(1));
        self.members = members.iter().copied().take(MAX_MEMBERS).collect();
        self.emptied.clear();
    }

    /// Keeps the latest version of the oldest roster. That of a node that has just started alone means nothing.
    pub(crate) fn merge(&mut self, other: &Self) {
        let rank = |roster: &Self| (roster.founded > 0, Reverse(roster.founded), roster.changed);
        if other.members.len().max(other.emptied.len()) > MAX_MEMBERS {
            return;
        }
        match rank(other).cmp(&rank(self)) {
            Ordering::Greater => self.clone_from(other),
            Ordering::Equal => self.add_emptied(&other.emptied),
            Ordering::Less => {}
        }
    }

    fn remaining(&self, fleet: &Fleet) -> impl Iterator<Item = u32> {
        let remains = |member: &u32| fleet.holders.contains(member) || !fleet.former_holders.contains(member);
        self.members.iter().copied().filter(remains)
    }
}
