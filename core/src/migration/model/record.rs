//! The migration record, which both stores hold. It shows whether the primary may still overrule the secondary.
//!
//! This is a stored format: add only fields with a default.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hasher as _;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;

use crate::clock::Now;
use crate::hash::digest;
use crate::kv::{Mergeable, StoreKind, StoreName};

/// How long a report lasts, in seconds. A node renews its own after a third of that.
const REPORT_LIFETIME: i64 = 3600;
/// Maximum number of copied keys in a record, about 37 kB. Nodes keep any further ones in memory.
pub(crate) const MAX_COPIED: usize = 4096;
/// The number of ticks by which a new record in gossip may lag on this node without counting as lost.
const GOSSIP_LAG: u64 = 2;

/// The value of [`Report::since`] for a node that has left. Stored records have no other field for that.
pub(crate) const LEFT: i64 = 0;

/// The migration record, which both stores hold. Every number only grows, and a merge takes the greater one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// The reports of the nodes that mirror or have flipped, by node id.
    pub(crate) nodes: BTreeMap<String, Report>,
    /// Reports from before this Unix second have expired.
    expired_before: i64,
    /// A count for each store, which is raised in that store first. A store whose own count is lower than a copy of it
    /// has been restored or wiped.
    ticks: BTreeMap<StoreName, u64>,
    /// Raised by each flip, and by each restore of the primary. Repair is stopped while this exceeds `resumed`.
    pub(crate) stops: u64,
    /// The value of `stops` when the stores were last found equal, with all nodes back on the old store.
    resumed: u64,
    /// Raised when a store changes by other means than mirroring, so that all nodes compare the stores again.
    changes: u64,
    /// The [ids](key_id) of the keys whose copy in the other store comes from this store alone. They are not passed on
    /// to the other store, where another cluster might read them.
    pub(crate) copied: BTreeSet<u64>,
}

/// A node's report. The later one wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Report {
    /// When the report was written, in Unix seconds.
    pub(crate) at: i64,
    /// When the node last started, flipped or changed its mirror setting, in Unix milliseconds, or [`LEFT`].
    pub(crate) since: i64,
    pub(crate) primary: StoreName,
    /// The Unix second until which the node may have deletes queued for the secondary. Added in format 9.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) deletes_until: Option<i64>,
    /// When the node last started or began to mirror, if it has only flipped since. Added in format 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) mirrors_since: Option<i64>,
    /// Whether the node's mirror is off. Added in format 10.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_unmirrored: bool,
}

impl Report {
    pub(crate) fn has_left(&self) -> bool {
        self.since == LEFT
    }

    /// Returns a number that changes when the node starts, leaves or changes its mirror setting, but not when it flips.
    fn mirror_run(&self) -> i64 {
        self.mirrors_since.unwrap_or(self.since)
    }
}

/// Returns the number that stands for a key in the record.
pub(crate) fn key_id(key: &str) -> u64 {
    let mut hasher = SipHasher13::new();
    hasher.write(key.as_bytes());
    hasher.finish()
}

impl Record {
    pub(crate) const fn is_stopped(&self) -> bool {
        self.stops > self.resumed
    }

    /// Returns the reports of the nodes that have not left.
    fn present(&self) -> impl Iterator<Item = &Report> {
        self.nodes.values().filter(|report| !report.has_left())
    }

    /// Returns whether every node that reports, and has not left, reads `store`.
    pub(crate) fn all_read(&self, store: StoreName) -> bool {
        self.present().all(|report| report.primary == store)
    }

    /// Returns whether a node may have written through another store than `store` within the last `period`.
    #[must_use]
    pub fn may_be_split(&self, store: StoreName, period: Duration, now: Now) -> bool {
        let start = Now { unix: now.unix.saturating_sub(period), ..now }.unix_millis();
        !self.all_read(store) || (self.stops > 0 && self.present().any(|report| report.since >= start))
    }

    /// Returns whether the report of a node that has not left is still within its lifetime.
    pub(crate) fn is_current(&self, now: Now) -> bool {
        self.present().any(|report| now.unix_secs().saturating_sub(report.at) < REPORT_LIFETIME)
    }

    /// Returns whether a node other than `own` may have had deletes queued since the Unix second `start`.
    pub(crate) fn has_queued_deletes(&self, own: &str, start: i64) -> bool {
        self.nodes.iter().any(|(node, report)| node != own && report.deletes_until >= Some(start))
    }

    /// Returns the primary in the latest report, even if its node has left.
    pub(crate) fn latest_primary(&self) -> Option<StoreName> {
        self.nodes.values().max().map(|report| report.primary)
    }

    /// Returns whether `node` flips by starting with `primary`. That is the case if it restarts with another primary,
    /// or follows nodes that had another and have left. Joining nodes that read `primary` is no flip.
    fn starts_flipped(&self, node: &str, primary: StoreName) -> bool {
        match self.nodes.get(node).filter(|last| !last.has_left()) {
            Some(last) => last.primary != primary,
            None => self.present().next().is_none() && self.nodes.values().any(|left| left.primary != primary),
        }
    }

    /// Returns the change that marks a node as having left, or `None` if the node has no report.
    pub(crate) fn change_marking_left(&self, node: &str) -> Option<Self> {
        let last = self.nodes.get(node)?;
        let report = Report { at: last.at.saturating_add(1), since: LEFT, mirrors_since: None, ..*last };
        // A comparison that began earlier may have missed the node's last writes, so it must not resume repair.
        let stops = self.stops.saturating_add(self.is_stopped().into());
        Some(Self { nodes: [(node.to_owned(), report)].into(), stops, ..Self::default() })
    }

    pub(crate) fn ticks(&self, store: StoreName) -> u64 {
        self.ticks.get(&store).copied().unwrap_or_default()
    }

    /// Returns whether an event since the record `earlier` can have made the stores differ. Flips cannot, because the
    /// nodes keep mirroring. Neither can the expiry of a report.
    pub(crate) fn has_changed_since(&self, earlier: &Self) -> bool {
        let is_new = |(node, report): (&String, &Report)| {
            earlier.nodes.get(node).is_none_or(|last| last.mirror_run() != report.mirror_run())
        };
        self.changes != earlier.changes || self.nodes.iter().any(is_new)
    }

    /// Returns whether `node` is the one to find the stores equal, so that repair resumes after a return to `store`.
    pub(crate) fn awaits_comparison_by(&self, node: &str, store: StoreName) -> bool {
        let is_last = |own: &Report| self.present().all(|report| report.since <= own.since);
        self.is_stopped() && self.all_read(store) && self.nodes.get(node).is_some_and(is_last)
    }

    /// Returns a number that changes with every recorded event.
    pub(crate) fn digest(&self) -> u64 {
        let nodes: Vec<_> = self.nodes.iter().map(|(id, report)| (id, report.since)).collect();
        digest(&(nodes, self.stops, self.changes))
    }
}

/// Raises `own` to `other`. Returns the new number, or the default if it did not change.
fn raise<T: Copy + Default + Ord>(own: &mut T, other: T) -> T {
    if other <= *own {
        return T::default();
    }
    *own = other;
    other
}

/// Raises each entry of `own` to that of `other`. Returns the entries that changed.
fn raise_all<K: Clone + Ord, V: Copy + Ord>(own: &mut BTreeMap<K, V>, other: &BTreeMap<K, V>) -> BTreeMap<K, V> {
    let raised = other.iter().filter(|(key, value)| own.get(key) < Some(value));
    let raised: BTreeMap<K, V> = raised.map(|(key, value)| (key.clone(), *value)).collect();
    own.extend(raised.clone());
    raised
}

impl Mergeable for Record {
    fn join(&mut self, other: &Self, _: Now) -> Option<Self> {
        let mut change = Self {
            nodes: raise_all(&mut self.nodes, &other.nodes),
            expired_before: raise(&mut self.expired_before, other.expired_before),
            ticks: raise_all(&mut self.ticks, &other.ticks),
            stops: raise(&mut self.stops, other.stops),
            resumed: raise(&mut self.resumed, other.resumed),
            changes: raise(&mut self.changes, other.changes),
            copied: other.copied.iter().copied().filter(|id| self.copied.insert(*id)).collect(),
        };
        for nodes in [&mut self.nodes, &mut change.nodes] {
            nodes.retain(|_, report| report.at >= self.expired_before);
        }
        (!change.is_empty()).then_some(change)
    }

    fn delta(&self, base: Option<&Self>, now: Now) -> Option<Self> {
        base.cloned().unwrap_or_default().join(self, now)
    }

    fn content(&self) -> Vec<String> {
        let numbers = [
            ("expired_before", self.expired_before > 0),
            ("stops", self.stops > 0),
            ("resumed", self.resumed > 0),
            ("changes", self.changes > 0),
        ];
        let numbers = numbers.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| name.to_owned());
        numbers
            .chain(self.nodes.keys().map(|id| format!("nodes/{id}")))
            .chain(self.ticks.keys().map(|store| format!("ticks/{store}")))
            .chain(self.copied.iter().map(|id| format!("copied/{id}")))
            .collect()
    }

    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The changes that a node wants to record, apart from its report.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Notes {
    /// The node has flipped, or has seen the primary lose data.
    pub(crate) stop: bool,
    /// The node overwrites values in the secondary.
    pub(crate) change: bool,
    /// The node found the stores equal while `stops` had this value.
    pub(crate) resume: Option<u64>,
}

/// One node's update of the record in one store.
#[derive(Clone, Debug)]
pub struct RecordUpdate {
    pub(crate) store: StoreName,
    /// The merge of the records that the node read before this update began, and the copied keys to add.
    pub(crate) known: Record,
    pub(crate) node: String,
    pub(crate) report: Report,
    pub(crate) notes: Notes,
    /// Whether to raise the store's count, unless another node has just done so.
    pub(crate) ticks: bool,
    pub(crate) now: Now,
}

impl RecordUpdate {
    /// Returns whether the store has lost writes. A gossip replica may lag, so only the loss of everything counts.
    pub(crate) fn went_back(&self, stored: &Record) -> bool {
        let stored = stored.ticks(self.store);
        let known = self.known.ticks(self.store);
        if self.store == StoreKind::Memberlist { stored == 0 && known > GOSSIP_LAG } else { stored < known }
    }

    /// Returns whether the node may have written the report `last` after this update began, as when a flip overtakes a
    /// slow request. A report from before a restart looks the same if the clock was set back. The next update knows
    /// that report, and replaces it.
    fn is_overtaken_by(&self, last: &Report) -> bool {
        !self.report.has_left() && last.since > self.report.since && self.known.nodes.get(&self.node) != Some(last)
    }

    /// Returns the record to merge into a store that holds `stored`. Must run inside a compare-and-swap, because the
    /// merge erases the signs of a restore.
    #[must_use]
    pub fn apply(&self, stored: &Record) -> Record {
        let Self { store, report, notes, .. } = *self;
        let mut next = stored.clone();
        next.join(&self.known, self.now);
        if next.copied.len() > MAX_COPIED {
            let added =
                self.known.copied.difference(&stored.copied).take(MAX_COPIED.saturating_sub(stored.copied.len()));
            next.copied = stored.copied.iter().chain(added).copied().collect();
        }
        let has_flipped = notes.stop || next.starts_flipped(&self.node, report.primary);
        let is_split = !next.all_read(report.primary);
        let went_back = self.went_back(stored);
        if has_flipped || (is_split && !next.is_stopped()) || (went_back && store == report.primary) {
            next.stops = next.stops.max(next.resumed).saturating_add(1);
        } else if notes.resume == Some(next.stops) && !is_split && !went_back {
            next.resumed = next.stops;
        }
        next.changes = next.changes.saturating_add((notes.change || went_back).into());
        if self.ticks && stored.ticks(store) <= self.known.ticks(store) {
            next.ticks.insert(store, next.ticks(store).saturating_add(1));
        }
        let last = next.nodes.get(&self.node);
        let is_current = |last: &Report| {
            Report { at: last.at, ..report } == *last && report.at.saturating_sub(last.at) < REPORT_LIFETIME / 3
        };
        if !last.is_some_and(|last| is_current(last) || self.is_overtaken_by(last)) {
            let at = report.at.max(last.map_or(next.expired_before, |last| last.at.saturating_add(1)));
            let nodes = [(self.node.clone(), Report { at, ..report })].into();
            let expired_before = report.at.saturating_sub(REPORT_LIFETIME);
            next.join(&Record { nodes, expired_before, ..Record::default() }, self.now);
        }
        next
    }
}

/// The repairs that a visit permits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Permit {
    /// A store is unreachable.
    #[default]
    Unknown,
    /// The primary may be wrong.
    Nothing,
    /// Missing entries may be copied. The secondary is being refilled, or a store does not keep the record.
    Copy,
    /// The primary is right.
    All,
}
