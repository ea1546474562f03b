//! Describes the doubts for problems and exports.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::clock::Now;
use crate::kv::gossip::state::Contents;
use crate::kv::gossip::state::doubts::{Cause, Doubt, DoubtRecord};
use crate::wording;

/// Maximum number of doubts that one problem describes.
const MAX_DESCRIBED: usize = 3;

/// How far the clock of the node that accepts a loss may be ahead.
const MAX_CLOCK_LEAD: Duration = Duration::from_secs(5);

/// A problem that reports doubts, with its subject.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DoubtProblem {
    /// `values_lost`, for this prefix.
    ValuesLost(String),
    /// `disk_set_aside`, for this file.
    DiskSetAside(String),
    /// `disk_outdated`, for this node.
    DiskOutdated(String),
}

impl DoubtProblem {
    /// Returns the prefix, file or node.
    #[must_use]
    pub fn subject(&self) -> &str {
        let (Self::ValuesLost(subject) | Self::DiskSetAside(subject) | Self::DiskOutdated(subject)) = self;
        subject
    }

    const fn remedy(&self) -> &'static str {
        match self {
            Self::ValuesLost(_) => "Start any node that still has the values, or restore them with `annulus kv import`",
            Self::DiskSetAside(_) => {
                "Values that no other member has may be missing. Restore them with `annulus kv import`, from a backup \
                 or from `annulus kv export --disk FILE`"
            }
            Self::DiskOutdated(_) => {
                "Keys and entries that were removed while it was away may have returned. Remove them again"
            }
        }
    }
}

impl Doubt {
    fn problem(&self) -> DoubtProblem {
        match self.cause() {
            Cause::SetAside => DoubtProblem::DiskSetAside(self.file.clone()),
            Cause::Outdated => DoubtProblem::DiskOutdated(self.node.clone()),
            _ => DoubtProblem::ValuesLost(self.prefix.clone().unwrap_or_default()),
        }
    }

    pub(crate) fn describe(&self) -> String {
        let Self { node, file, detail, .. } = self;
        let values = self.prefix.as_ref().map_or_else(|| "values".to_owned(), |name| format!("values under {name:?}"));
        let event = match self.cause() {
            Cause::Unknown => format!("reported a possible loss of {values}"),
            Cause::Lost if self.copies.as_ref().is_some_and(|copies| copies.disks.is_empty()) => {
                format!("restarted without its {values}, which no node had saved (memberlist.durable)")
            }
            Cause::Lost => format!("restarted, and found none of its {values}"),
            Cause::SetAside => format!("could not use {file} for its {values}: {detail}"),
            Cause::Outdated => format!("merged the {values} on its outdated disk, which may have had the only copy"),
            Cause::RowRejected => format!("could not load all {values} from {file}, such as the key {detail}"),
            Cause::RowSkipped => format!("went on without some {values} in {file}, such as the key {detail}"),
            Cause::Unsaved => format!("could not save changes to {values} in {file}, and later stopped"),
        };
        let time = wording::rfc3339(self.unix_millis.try_into().unwrap_or(0));
        format!("at {time}, node {node} {event}")
    }
}

impl Contents {
    /// Returns the text of each problem that the open doubts raise.
    #[must_use]
    pub fn doubt_problems(&self) -> BTreeMap<DoubtProblem, String> {
        let open = self.lock().doubts.record.open.clone();
        let mut groups = BTreeMap::<DoubtProblem, Vec<String>>::new();
        for doubt in open.values() {
            groups.entry(doubt.problem()).or_default().push(doubt.describe());
        }

        let mut problems = BTreeMap::new();
        for (problem, events) in groups {
            let events = wording::list_with("; ", events, MAX_DESCRIBED);
            let text = format!("{events}. {}. Then run `annulus kv accept-loss`", problem.remedy());
            problems.insert(problem, text);
        }
        problems
    }

    /// Returns the record of doubt, to save it.
    #[must_use]
    pub fn doubt_record(&self) -> DoubtRecord {
        self.lock().doubts.record.clone()
    }

    /// Merges a saved record, or that of a peer.
    pub fn merge_doubts(&self, record: &DoubtRecord) {
        self.lock().doubts.merge(record);
    }

    /// Raises a doubt in place of those in a file that `node` cannot read.
    pub fn doubts_unreadable(&self, now: Now, node: &str, file: String, error: &str) {
        let detail = format!("the file is unreadable ({error}), and may have recorded a loss");
        self.lock().doubts.raise(Doubt { file, detail, ..Doubt::new(Cause::SetAside, now.unix_millis(), node) });
    }

    /// Returns `true` if the record has changed since the last step of the transfers.
    #[must_use]
    pub fn has_new_doubts(&self) -> bool {
        self.lock().doubts.has_news
    }

    /// Returns the end of the second in which an operator last accepted a loss.
    #[must_use]
    pub fn loss_accepted(&self, now: Now) -> Option<Instant> {
        let seconds = self.lock().doubts.record.loss_accepted()?.try_into().ok()?;
        let end = Duration::from_secs(seconds).checked_add(Duration::from_secs(1))?;
        // A time far ahead would excuse all failures until then.
        let is_plausible = end <= now.unix + MAX_CLOCK_LEAD;
        now.mono.checked_sub(now.unix.saturating_sub(end)).filter(|_| is_plausible)
    }

    /// Records that an export of all values has succeeded.
    pub fn exported(&self, now: Now) {
        let doubts = &mut self.lock().doubts;
        doubts.record.exported_at = Some(now.unix_secs());
        doubts.has_news = true;
    }

    /// Returns the time of the last such export through any member, in Unix seconds.
    #[must_use]
    pub fn exported_at(&self) -> Option<i64> {
        self.lock().doubts.record.exported_at
    }
}
