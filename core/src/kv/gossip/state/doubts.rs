//! The record of the reasons to think that the cluster has lost a change or undone a removal.
//!
//! Every node holds the whole record, saves it, and merges it with those of its peers. A doubt has an id, and is open
//! until that id is listed as ended. These types are a wire format and a stored format.

use std::collections::BTreeMap;

use prost::Message;
use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;

use super::legacy_roster::LegacyRoster;
use crate::clock::Now;
use crate::cold::ColdSort as _;

/// The size of the open doubts at which a node accepts no more from its peers. They arrive once others have ended.
const MAX_OPEN_BYTES: usize = 128 << 10;

/// Maximum number of ended doubts remembered. One that is forgotten can return from an old disk.
const MAX_ENDED: usize = 4096;

/// A reserved id among the ended doubts. Its time of ending is the time at which an operator last accepted a loss.
/// Nodes of every release save and forward ended doubts, so that time needs no field of its own.
const LOSS_ACCEPTED: u64 = 0;

/// The cluster's open and ended doubts, which every node saves and merges with those of its peers.
#[derive(Clone, PartialEq, Eq, Message, Serialize, Deserialize)]
pub struct DoubtRecord {
    #[prost(btree_map = "fixed64, message", tag = "1")]
    pub(crate) open: BTreeMap<u64, Doubt>,
    /// When each doubt ended, in Unix seconds.
    #[prost(btree_map = "fixed64, int64", tag = "2")]
    ended: BTreeMap<u64, i64>,
    #[prost(message, required, tag = "3")]
    pub(crate) roster: LegacyRoster,
    /// When an export of all values last succeeded, in Unix seconds.
    #[prost(int64, optional, tag = "4")]
    pub(crate) exported_at: Option<i64>,
}

/// One reason for doubt.
#[derive(Clone, PartialEq, Eq, Message, Serialize, Deserialize)]
pub(crate) struct Doubt {
    #[prost(enumeration = "Cause", tag = "1")]
    pub(crate) cause: i32,
    #[prost(int64, tag = "2")]
    pub(crate) unix_millis: i64,
    /// The id of the affected node.
    #[prost(string, tag = "3")]
    pub(crate) node: String,
    /// The name of the affected scope, if it is known.
    #[prost(string, optional, tag = "4")]
    pub(crate) prefix: Option<String>,
    /// The path of the affected file.
    #[prost(string, tag = "5")]
    pub(crate) file: String,
    /// What became of the file, or the name of a key that was not loaded.
    #[prost(string, tag = "6")]
    pub(crate) detail: String,
    /// The copies that end the doubt.
    #[prost(message, optional, tag = "7")]
    pub(crate) copies: Option<Copies>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub(crate) enum Cause {
    /// A cause that only a later release knows.
    Unknown = 0,
    /// A node did not find its values again after a restart.
    Lost = 1,
    /// A file was damaged, outdated, or came from another cluster.
    SetAside = 2,
    /// A disk was merged, although the cluster has forgotten removals that it missed.
    Outdated = 3,
    /// A row on a disk was rejected, and the node waits.
    RowRejected = 4,
    /// An operator made the node go on without that row.
    RowSkipped = 5,
    /// A node stopped with changes that its disk had failed to save.
    Unsaved = 6,
}

/// Describes the other copies of a scope that existed while a node held it.
#[derive(Clone, PartialEq, Eq, Message, Serialize, Deserialize)]
pub(crate) struct Copies {
    /// See [`Run::id`].
    #[prost(fixed64, tag = "1")]
    pub(crate) run: u64,
    /// The checksums of the live durable members, including the node itself.
    #[prost(fixed32, repeated, tag = "2")]
    pub(crate) disks: Vec<u32>,
    /// A disk that was last written before this Unix second may lack the node's changes.
    #[prost(int64, tag = "3")]
    pub(crate) since: i64,
    /// Whether the node had peers, and reached its whole roster.
    #[prost(bool, tag = "4")]
    pub(crate) was_connected: bool,
}

/// The origin of a scope's copy in memory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Run {
    /// The start of the oldest process from whose memory the copy descends, in Unix microseconds. It outlasts a rolling
    /// restart, but not a stop of all nodes.
    pub(crate) id: u64,
    /// Whether this node has merged its disk into the copy.
    pub(crate) has_loaded: bool,
    /// Whether a member of the scope's roster is missing.
    pub(crate) lacks_members: bool,
    /// Whether another member that holds values is alive.
    pub(crate) has_peers: bool,
}

/// The record, and this process's inputs to it.
#[derive(Default)]
pub(crate) struct Doubts {
    pub(crate) record: DoubtRecord,
    /// Whether the record has a change that has not been reported and passed on. Changes of the roster do not count.
    pub(crate) has_news: bool,
    /// By the name of the scope.
    pub(crate) runs: BTreeMap<String, Run>,
    /// The scopes in which the previous process held keys.
    pub(crate) held_before: BTreeMap<String, Option<Copies>>,
}

/// Returns a hash that is the same on every node.
fn digest(message: &impl Message) -> u64 {
    SipHasher13::new().hash(&message.encode_to_vec())
}

impl Doubt {
    pub(crate) fn new(cause: Cause, unix_millis: i64, node: &str) -> Self {
        Self { cause: cause.into(), unix_millis, node: node.to_owned(), ..Self::default() }
    }
}

impl DoubtRecord {
    pub(crate) fn digest(&self) -> u64 {
        digest(self)
    }

    /// Returns the roster, and the open doubts that can concern the scope with this name.
    pub(crate) fn part_for(&self, name: &str) -> Self {
        let mut open = self.open.clone();
        open.retain(|_, doubt| doubt.prefix.as_ref().is_none_or(|prefix| prefix == name));
        Self { open, roster: self.roster.clone(), ..Self::default() }
    }

    /// Returns `true` if there is nothing but the roster.
    pub(crate) fn is_blank(&self) -> bool {
        self.open.is_empty() && self.ended.is_empty() && self.exported_at.is_none()
    }

    /// Returns when an operator last accepted a loss, in Unix seconds.
    pub(crate) fn loss_accepted(&self) -> Option<i64> {
        self.ended.get(&LOSS_ACCEPTED).copied()
    }

    /// Compares everything but the rosters.
    pub(crate) fn agrees_with(&self, other: &Self) -> bool {
        self.open.keys().eq(other.open.keys()) && self.ended == other.ended && self.exported_at == other.exported_at
    }

    fn add_ended(&mut self, ended: impl Iterator<Item = (u64, i64)>) {
        for (id, time) in ended.take(MAX_ENDED) {
            self.open.remove(&id);
            let known = self.ended.entry(id).or_insert(time);
            *known = time.max(*known);
        }
        let excess = self.ended.len().saturating_sub(MAX_ENDED);
        if excess > 0 {
            let mut by_age: Vec<(i64, u64)> = self.ended.iter().map(|(id, time)| (*time, *id)).collect();
            by_age.cold_sort_by(Ord::cmp);
            for (_, id) in by_age.into_iter().take(excess) {
                self.ended.remove(&id);
            }
        }
    }
}

impl Doubts {
    /// Opens a doubt, unless an equal one has ended. Nodes that notice the same event thus raise one doubt.
    pub(crate) fn raise(&mut self, doubt: Doubt) {
        self.open(digest(&doubt), doubt);
    }

    /// Ends the selected doubts for good, and returns them.
    pub(crate) fn end(&mut self, now: Now, selects: impl Fn(&Doubt) -> bool) -> Vec<Doubt> {
        let mut ended = self.record.open.clone();
        ended.retain(|_, doubt| selects(doubt));
        self.has_news |= !ended.is_empty();
        self.record.add_ended(ended.keys().map(|id| (*id, now.unix_secs())));
        ended.into_values().collect()
    }

    /// Ends all doubts on an operator's order, and returns them.
    pub(crate) fn accept_loss(&mut self, now: Now) -> Vec<Doubt> {
        self.has_news = true;
        self.record.add_ended([(LOSS_ACCEPTED, now.unix_secs())].into_iter());
        self.end(now, |_| true)
    }

    pub(crate) fn merge(&mut self, other: &DoubtRecord) {
        let before = self.record.clone();
        self.record.add_ended(other.ended.iter().map(|(id, time)| (*id, *time)));
        self.record.roster.merge(&other.roster);
        self.record.exported_at = self.record.exported_at.max(other.exported_at);
        self.merge_open(&other.open);
        self.has_news |= !self.record.agrees_with(&before);
    }

    fn merge_open(&mut self, open: &BTreeMap<u64, Doubt>) {
        // The id and its framing count too.
        let size = |doubt: &Doubt| doubt.encoded_len() + 16;
        let mut bytes: usize = self.record.open.values().map(size).sum();
        for (id, doubt) in open {
            if bytes + size(doubt) <= MAX_OPEN_BYTES && self.open(*id, doubt.clone()) {
                bytes += size(doubt);
            }
        }
    }

    /// Returns `true` if the doubt is new.
    fn open(&mut self, id: u64, doubt: Doubt) -> bool {
        let is_new = !self.record.ended.contains_key(&id) && !self.record.open.contains_key(&id);
        if is_new {
            self.record.open.insert(id, doubt);
            self.has_news = true;
        }
        is_new
    }
}
