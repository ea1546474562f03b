//! What happened in a run: the clients' requests, the faults and the gates. Times count from the start of the run.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use annulus::kv::{StoreKind, StoreName, Writer};

use crate::values::{Entries, is_plain};

/// The time in which a change reaches every node and both stores if there is no fault.
pub(crate) const TRANSIT: Duration = Duration::from_secs(2);
/// The time in which retries and push/pull catch up after a fault.
pub(crate) const RECOVERY: Duration = Duration::from_secs(35);
/// The end of something that has not ended.
pub(crate) const NEVER: Duration = Duration::from_secs(1 << 40);

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Change {
    Put(String, u64),
    Remove(String),
    Delete,
    /// The operator keeps this version of the key.
    Keep(Entries),
}

impl Change {
    /// Returns what the change makes of an entry, or `None` if it leaves the entry alone.
    pub(crate) fn effect(&self, entry: &str) -> Option<Option<u64>> {
        match self {
            Self::Put(name, number) => (name == entry).then_some(Some(*number)),
            Self::Remove(name) => (name == entry).then_some(None),
            Self::Delete => Some(None),
            Self::Keep(entries) => Some(entries.get(entry).copied()),
        }
    }
}

/// When and where a request ran.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub(crate) process: Writer,
    pub(crate) time: Range<Duration>,
    /// The node's primary at the start and at the end.
    pub(crate) stores: [StoreName; 2],
}

impl Call {
    pub(crate) fn used_gossip(&self) -> bool {
        self.stores.contains(&StoreKind::Memberlist.into())
    }

    pub(crate) fn shares_store(&self, other: &Self) -> bool {
        self.stores[0] == self.stores[1] && self.stores == other.stores
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Answer {
    None,
    Acknowledged,
    NothingToRemove,
}

#[derive(Clone, Debug)]
pub(crate) struct Write {
    pub(crate) change: Change,
    pub(crate) call: Call,
    pub(crate) answer: Answer,
    /// When its process ended, if the change may have been queued or in transit then.
    pub(crate) orphaned: Option<Duration>,
}

#[derive(Debug, Default)]
pub(crate) struct History {
    pub(crate) writes: BTreeMap<String, Vec<Write>>,
    /// The faults in order, each including its recovery.
    pub(crate) faults: Vec<Range<Duration>>,
    /// The starts of those faults that only kept a server or a node from answering in time.
    pub(crate) delays: Vec<Duration>,
    pub(crate) lost_replies: Vec<Range<Duration>>,
    /// The restored store, and the time from its snapshot to the restore.
    pub(crate) restore: Option<(StoreName, Range<Duration>)>,
    /// The greatest difference between two clocks.
    pub(crate) skew: Duration,
    /// The comparisons that found the stores equal, each from the operator's request until its success.
    pub(crate) gates: Vec<Range<Duration>>,
    /// When the operator first asked for a flip.
    pub(crate) first_flip: Option<Duration>,
    /// Whether an abort after a flip had its gate overridden, so that repair did not resume.
    pub(crate) abort_overridden: bool,
}

pub(crate) fn overlap(one: &Range<Duration>, other: &Range<Duration>) -> bool {
    one.start <= other.end && other.start <= one.end
}

impl History {
    pub(crate) fn of(&self, key: &str) -> impl DoubleEndedIterator<Item = &Write> + Clone {
        self.writes.get(key).into_iter().flatten().filter(|write| write.answer != Answer::NothingToRemove)
    }

    pub(crate) fn has_fault(&self, time: &Range<Duration>) -> bool {
        self.faults.iter().any(|fault| overlap(fault, time))
    }

    pub(crate) fn may_fail_lookups(&self, now: Duration) -> bool {
        self.faults.iter().any(|fault| fault.contains(&now) && !self.delays.contains(&fault.start))
    }

    /// Returns the time in which a change may be on its way to other nodes or to the other store.
    pub(crate) fn transit(&self, call: &Call) -> Range<Duration> {
        let extend = |end: Duration, fault: &Range<Duration>| if fault.contains(&end) { fault.end } else { end };
        call.time.start..self.faults.iter().fold(call.time.end + TRANSIT, extend)
    }

    /// Returns whether a gate began after `event` and passed before `now`.
    pub(crate) fn gate_between(&self, event: Duration, now: Duration) -> bool {
        self.gates.iter().any(|gate| event < gate.start && gate.end <= now)
    }

    /// Returns the other processes' changes that were in transit together with `write`.
    pub(crate) fn rivals<'a>(&'a self, key: &'a str, write: &'a Write) -> impl Iterator<Item = &'a Write> {
        let transit = self.transit(&write.call);
        self.of(key).filter(move |other| {
            other.call.process != write.call.process && overlap(&transit, &self.transit(&other.call))
        })
    }

    /// Returns whether two changes are plain and did not overlap, by any clock, while both stores were healthy. The
    /// later one must then win.
    pub(crate) fn are_ordered(&self, key: &str, one: &Call, other: &Call) -> bool {
        let (first, second) = if one.time.start <= other.time.start { (one, other) } else { (other, one) };
        is_plain(key)
            && first.time.end + self.skew < second.time.start
            && !self.has_fault(&(first.time.start..second.time.end + TRANSIT))
    }

    /// Returns whether `write` is one side of a race between a delete and another node's change, which happened after
    /// the flip gate had begun and which no gate has examined since. A race of ordered changes ends by itself.
    pub(crate) fn in_delete_race(&self, key: &str, write: &Write, now: Duration) -> bool {
        self.rivals(key, write).any(|rival| {
            let end = self.transit(&write.call).end.max(self.transit(&rival.call).end);
            [write, rival].iter().any(|one| one.change == Change::Delete)
                && self.first_flip.is_some_and(|began| began <= end)
                && !self.gate_between(end, now)
                && (now <= end || !self.are_ordered(key, &write.call, &rival.call))
        })
    }
}
