//! What is known about the past of a copy of a scope. Nodes exchange it with their summaries, and save it on disk.
//!
//! It answers two questions about a disk: whether the copy contains all of the disk's changes, and whether the disk may
//! hold values whose removal the copy has forgotten. It also carries the roster. Times are Unix seconds.

use std::collections::BTreeMap;

use prost::Message;

use super::roster::{Roster, Version};

/// Maximum number of disks remembered. A disk that is forgotten is merged, unless it was passed on.
const MAX_DISKS: usize = 256;

/// Maximum number of loads remembered.
const MAX_LOADS: usize = 32;

/// Maximum number of gossip keys remembered.
const MAX_GOSSIP_KEYS: usize = 32;

/// Maximum length of a node's id in a load, in bytes.
const MAX_NODE_ID: usize = 256;

/// See the [module](self).
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub(crate) struct Lineage {
    /// Removals from before this time may have been forgotten.
    #[prost(int64, tag = "1")]
    pub(crate) kept_since: i64,
    /// For the id of each known disk, the mark up to which the copy contains that disk's changes.
    #[prost(btree_map = "fixed64, uint64", tag = "2")]
    pub(crate) marks: BTreeMap<u64, u64>,
    /// The latest loads of disks that may have missed removals, oldest first.
    #[prost(message, repeated, tag = "3")]
    pub(crate) loads: Vec<Load>,
    /// When the oldest copy that this one has met was created, if that is known.
    #[prost(int64, optional, tag = "4")]
    pub(crate) began: Option<i64>,
    /// The disks that count. `None` until the scope has had keys, and in stored data before format 7.
    #[prost(message, optional, tag = "5")]
    pub(crate) roster: Option<Roster>,
    /// Until there is a roster, the members that were alive when the scope got its first keys. More than half of them
    /// must found it. They are kept apart from the roster, because their earlier date must never outrank it.
    #[prost(message, optional, tag = "6")]
    pub(crate) founders: Option<Roster>,
    /// The fingerprints of the gossip keys under which the copy was saved. Added in format 10.
    #[prost(fixed64, repeated, tag = "7")]
    pub(crate) gossip_keys: Vec<u64>,
}

/// A node merged its disk into the copy.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Message)]
pub(crate) struct Load {
    #[prost(int64, tag = "1")]
    pub(crate) at: i64,
    #[prost(string, tag = "2")]
    pub(crate) node: String,
    /// The disk may lack the removals after this time.
    #[prost(int64, tag = "3")]
    pub(crate) contact: i64,
}

impl Lineage {
    /// Returns `true` if the copy contains the changes of the disk `id` up to `mark`.
    pub(crate) fn covers(&self, id: u64, mark: u64) -> bool {
        self.marks.get(&id).is_some_and(|known| *known >= mark)
    }

    /// Records that this copy exchanges values with `other`. Returns the loads on either side that may bring back
    /// values whose removal the other side has forgotten.
    pub(crate) fn meet(&mut self, other: &Self) -> Vec<Load> {
        let outdated = self.outdated_in(other).chain(other.outdated_in(self)).cloned().collect();

        self.kept_since = self.kept_since.max(other.kept_since);
        if let Some(began) = other.began {
            self.begin_by(began);
        }
        self.add_marks(other.marks.keys().map(|id| (*id, 0)));
        self.add_loads(other.valid_loads().cloned());
        self.add_gossip_keys(&other.gossip_keys);
        outdated
    }

    /// Records that the copy's history reaches back to `time`.
    pub(crate) fn begin_by(&mut self, time: i64) {
        self.began = Some(self.began.map_or(time, |began| began.min(time)));
    }

    /// Records that the copy stands on its own, as after an import. It has no removals from before its history, so any
    /// disk from that time is outdated.
    pub(crate) fn rebuilt(&mut self) {
        self.kept_since = self.kept_since.max(self.began.unwrap_or(0));
    }

    /// Records that the removals from before `time` may have been forgotten.
    ///
    /// A disk that was away at that time may have held the only copy of such a removal. The other disks can lack it
    /// until `spread` seconds after that disk was loaded, although they were in contact with each other.
    pub(crate) fn forget_before(&mut self, mut time: i64, spread: i64) {
        while time > self.kept_since {
            let away = self.loads.iter().filter(|load| (self.kept_since..time).contains(&load.contact));
            let returned = away.map(|load| load.at.saturating_add(spread)).max();
            self.kept_since = time;
            time = returned.unwrap_or(time);
        }
    }

    /// Records that this copy contains everything in `other`.
    pub(crate) fn absorb(&mut self, other: &Self) {
        self.add_marks(other.marks.iter().map(|(id, mark)| (*id, *mark)));
        if other.roster_version() > self.roster_version() {
            self.roster.clone_from(&other.roster);
        }

        let version = |lineage: &Self| lineage.valid_founders().map(|founders| founders.version);
        if self.roster.is_some() {
            self.founders = None;
        } else if version(other) > version(self) {
            self.founders.clone_from(&other.founders);
        }
    }

    /// Returns the founders, unless they exceed the limits or there is a roster.
    pub(crate) fn valid_founders(&self) -> Option<&Roster> {
        self.founders.as_ref().filter(|founders| self.roster.is_none() && founders.is_valid())
    }

    /// Returns the roster, unless it exceeds the limits.
    pub(crate) fn valid_roster(&self) -> Option<&Roster> {
        self.roster.as_ref().filter(|roster| roster.is_valid())
    }

    pub(crate) fn roster_version(&self) -> Option<Version> {
        self.valid_roster().map(|roster| roster.version)
    }

    pub(crate) fn add_loads(&mut self, loads: impl IntoIterator<Item = Load>) {
        self.loads.extend(loads);
        self.loads.sort();
        self.loads.dedup();
        self.loads.drain(..self.loads.len().saturating_sub(MAX_LOADS));
    }

    pub(crate) fn add_gossip_keys(&mut self, keys: &[u64]) {
        for key in keys.iter().take(MAX_GOSSIP_KEYS) {
            if !self.gossip_keys.contains(key) {
                self.gossip_keys.push(*key);
            }
        }
        self.gossip_keys.drain(..self.gossip_keys.len().saturating_sub(MAX_GOSSIP_KEYS));
    }

    pub(crate) fn add_marks(&mut self, marks: impl IntoIterator<Item = (u64, u64)>) {
        for (id, mark) in marks.into_iter().take(MAX_DISKS) {
            let known = self.marks.entry(id).or_default();
            *known = mark.max(*known);
        }
        while self.marks.len() > MAX_DISKS {
            let oldest = self.marks.iter().min_by_key(|(_, mark)| **mark).map(|(id, _)| *id);
            self.marks.retain(|id, _| Some(*id) != oldest);
        }
    }

    fn valid_loads(&self) -> impl Iterator<Item = &Load> {
        self.loads.iter().take(MAX_LOADS).filter(|load| load.node.len() <= MAX_NODE_ID)
    }

    /// Returns the loads of `other` that are new to this copy, and older than the removals that it remembers.
    fn outdated_in<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a Load> {
        // Keys bring the horizon of their removals with them, and can arrive before their lineage. A horizon from
        // before this copy's history says nothing about the loads.
        let has_forgotten = self.began.is_none_or(|began| began <= self.kept_since);
        let forgotten_before = self.loads.first().filter(|_| self.loads.len() >= MAX_LOADS);
        other
            .valid_loads()
            .filter(move |load| Some(*load) > forgotten_before && !self.loads.contains(load))
            .filter(move |load| has_forgotten && load.contact < self.kept_since)
    }
}
