//! What a disk records about each scope. This is a stored format: add fields, and never reuse a tag.

use prost::Message;

use super::lineage::Lineage;
use crate::kv::codec::Scope;
use crate::kv::gossip::GossipConfig;
use crate::kv::gossip::state::doubts::DoubtRecord;

/// The state of a scope when its keys were last written. Times are Unix seconds.
#[derive(Clone, PartialEq, Message)]
pub struct Record {
    /// The keys that the record describes.
    #[prost(message, required, tag = "1")]
    pub scope: Scope,
    /// Identifies this copy in [`Lineage::marks`].
    #[prost(fixed64, tag = "2")]
    pub(crate) id: u64,
    #[prost(message, required, tag = "3")]
    pub(crate) owner: Owner,
    #[prost(message, required, tag = "4")]
    pub(crate) lineage: Lineage,
    /// When the node last served the scope.
    #[prost(int64, tag = "5")]
    pub(crate) time: i64,
    /// When the node was last caught up and had a peer.
    #[prost(int64, tag = "6")]
    pub(crate) contact: i64,
    /// The durable members that were alive and in the roster at `time`.
    #[prost(message, repeated, tag = "7")]
    pub(crate) members: Vec<DurableMember>,
    /// Whether any key was ever written.
    #[prost(bool, tag = "8")]
    pub(crate) has_keys: bool,
    /// Whether gossip was ever the primary store of this node, or of a writer that it confirmed a change to.
    #[prost(bool, tag = "9")]
    pub(crate) was_primary: bool,
    /// What remained of the hold on the expiry of removals, in seconds.
    #[prost(uint64, tag = "10")]
    pub(crate) hold_secs: u64,
    /// `None` in stored data of format 5.
    #[prost(message, optional, tag = "11")]
    pub(crate) limits: Option<Limits>,
    /// The open doubts about the scope. They are written with the keys, so no crash separates them.
    #[prost(message, required, tag = "12")]
    pub(crate) doubts: DoubtRecord,
    /// The id of the run at `time`, or 0 in stored data of format 5.
    #[prost(fixed64, tag = "13")]
    pub(crate) run: u64,
    /// The copy's first id, if `id` has changed since.
    #[prost(fixed64, optional, tag = "14")]
    pub(crate) first_id: Option<u64>,
    /// Whether the node has left, and enough disks of the saved roster have saved all its changes.
    #[prost(bool, tag = "15")]
    pub(crate) is_passed_on: bool,
}

impl Record {
    /// Returns the id under which a roster counts the disk. It stays the same if the node is renamed.
    pub(crate) fn disk_id(&self) -> u64 {
        self.first_id.unwrap_or(self.id)
    }

    /// Returns `true` if a copy with this lineage contains every change on the disk.
    pub(crate) fn is_covered_by(&self, lineage: &Lineage) -> bool {
        self.lineage.marks.get(&self.id).is_some_and(|mark| lineage.covers(self.id, *mark))
    }

    /// Selects the record for `scope`. Its keys may have been written under a wider or narrower registration.
    pub(crate) fn find<'a>(records: impl Iterator<Item = &'a Self> + Clone, scope: &Scope) -> Option<&'a Self> {
        let covers =
            |outer: &Scope, inner: &Scope| outer.contains(&inner.name, &inner.codec) && (inner.is_key || !outer.is_key);
        let wider = records.clone().filter(|record| covers(&record.scope, scope));
        let newest = wider.max_by_key(|record| (record.time, record.scope == *scope));

        let narrower = records.filter(|record| record.has_keys && covers(scope, &record.scope));
        newest.filter(|record| record.has_keys).or(narrower.min_by_key(|record| record.time)).or(newest)
    }
}

/// The settings under which a node accepted its keys.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Limits {
    #[prost(uint64, tag = "1")]
    max_keys: u64,
    #[prost(uint64, tag = "2")]
    max_bytes: u64,
}

impl Limits {
    pub(crate) const fn of(config: &GossipConfig) -> Self {
        Self { max_keys: config.max_keys as u64, max_bytes: config.max_bytes as u64 }
    }

    /// Returns `true` if an operator has lowered one of the limits since.
    pub(crate) const fn exceed(self, config: &GossipConfig) -> bool {
        let current = Self::of(config);
        self.max_keys > current.max_keys || self.max_bytes > current.max_bytes
    }
}

/// The node and the cluster that write a disk.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Owner {
    /// The node's id.
    #[prost(string, tag = "1")]
    pub node: String,
    /// The setting `kv.root`.
    #[prost(string, tag = "2")]
    pub root: String,
    /// The cluster label that the node sends.
    #[prost(bytes = "vec", tag = "3")]
    pub label: Vec<u8>,
    /// The other labels that it accepts.
    #[prost(bytes = "vec", repeated, tag = "4")]
    pub accepted_labels: Vec<Vec<u8>>,
}

impl Owner {
    /// Returns `true` if the two belong to different clusters. A node may add or remove a setting and keep its disk.
    pub(crate) fn is_foreign_to(&self, other: &Self) -> bool {
        let is_same_node = self.node == other.node;
        let differ = |one: &[u8], other: &[u8]| one != other && !(is_same_node && (one.is_empty() || other.is_empty()));
        differ(self.root.as_bytes(), other.root.as_bytes())
            || (differ(&self.label, &other.label) && self.has_other_label(other))
    }

    /// Returns `true` if neither accepts the label of the other.
    pub(crate) fn has_other_label(&self, other: &Self) -> bool {
        let is_rollout = self.accepted_labels.contains(&other.label) || other.accepted_labels.contains(&self.label);
        self.label != other.label && !is_rollout
    }
}

/// A member with a disk.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct DurableMember {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    /// The checksum of its id, which it announces.
    #[prost(fixed32, tag = "2")]
    pub(crate) node: u32,
}
