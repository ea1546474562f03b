//! What a member knows about its upkeep across restarts, so that it need not read all rows. This is a stored format.
//!
//! Notes are saved some time after they change. They hold only for the disk and the step that they name, so a crash can
//! only cause more work.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use super::saved::Saved;
use super::survey::Survey;
use crate::rows::model::layout::{DiskId, Member};
use crate::rows::model::log::{Mark, Start};
use crate::rows::model::message::Report;
use crate::rows::model::record::{Record, Stamp, Step};

/// The number of starts that a disk remembers.
const MAX_RUNS: usize = 64;

/// A member's notes. The default is that of a disk which has none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notes {
    disk: Option<DiskId>,
    stamp: Option<Stamp>,
    /// The history of this disk's log, oldest first.
    runs: VecDeque<Run>,
    peers: BTreeMap<DiskId, Peer>,
    /// The rows that the next sweep must read.
    pub unswept: Unswept,
}

/// The part of a log that was written after one start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Run {
    start: Start,
    /// The number of its first entry.
    first: u64,
}

/// How far this member has read another one's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Peer {
    mark: Mark,
    earlier: Earlier,
}

/// The state of a peer's writes before the mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Earlier {
    /// Only a comparison of all rows can find them.
    Unknown,
    /// Such a comparison has begun.
    Comparing,
    /// This member has them, or is pulling them.
    Covered,
}

/// The rows that a sweep reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unswept {
    /// The rows that belong to other members, of these tenants or of all.
    Moved(Option<BTreeSet<String>>),
    /// All rows, because any can have expired.
    All,
}

impl Default for Unswept {
    fn default() -> Self {
        Self::Moved(Some(BTreeSet::new()))
    }
}

impl Unswept {
    /// Adds these tenants, or all.
    pub fn add(&mut self, more: Option<BTreeSet<String>>) {
        match (&mut *self, more) {
            (Self::Moved(Some(tenants)), Some(more)) => tenants.extend(more),
            (Self::Moved(tenants), None) => *tenants = None,
            _ => {}
        }
    }
}

impl Notes {
    /// Follows the loading of the notes and of the record. `brings_rows` is true for a disk with rows but no record.
    pub fn resume(&mut self, saved: &Saved, brings_rows: bool) {
        if self.disk != Some(saved.disk) || self.stamp != saved.stamp() {
            self.doubt_all();
            self.unswept.add(None);
        }
        self.follow_disk(saved.disk);
        self.stamp = saved.stamp();
        if saved.record.is_none() {
            self.unswept = if brings_rows { Unswept::Moved(None) } else { Unswept::default() };
        }
    }

    /// Follows the saving of a disk id. Another id makes this a new member, which may have rows of any other.
    pub fn follow_disk(&mut self, disk: DiskId) {
        if self.disk.replace(disk) != Some(disk) {
            self.peers.clear();
            self.unswept.add(None);
        }
    }

    /// Follows the saving of a later record. `pulled` is the last step at which the member has pulled.
    pub fn advance(&mut self, disk: DiskId, before: Option<&Record>, after: &Record, pulled: Option<Step>) {
        self.stamp = Some(after.stamp);
        self.peers.retain(|peer, _| after.names(*peer) && after.names(disk));
        let Some(before) = before else { return };
        for layout in before.layouts().filter(|layout| layout.names(disk)) {
            self.unswept.add(layout.moved_tenants(&after.installed).filter(|_| after.installed.names(disk)));
        }
        // Logs list no copies, so they lack the rows of an overtaken member, of a founding and of backups.
        let has_rows = pulled == Some(after.begun) && after.is_open && !before.awaits_replacements();
        if after.has_installed_since(before) && !has_rows {
            self.doubt_all();
        }
    }

    /// Adds a start to the history of this disk's log, which ends at `end`.
    pub fn begin_run(&mut self, id: u64, end: u64) {
        let ordinal = self.runs.back().map_or(0, |run| run.start.ordinal + 1);
        self.runs.push_back(Run { start: Start { ordinal, id }, first: end });
        if self.runs.len() > MAX_RUNS {
            self.runs.pop_front();
        }
    }

    /// Returns the mark for a number of this disk's log.
    #[must_use]
    pub fn own_mark(&self, number: u64) -> Option<Mark> {
        Some(Mark { start: self.runs.back()?.start, number })
    }

    /// Returns whether a peer's mark proves that this disk, whose log ends at `end`, has gone back in time.
    #[must_use]
    pub fn has_gone_back(&self, seen: Mark, end: u64) -> bool {
        let mut runs = self.runs.iter().skip_while(|run| run.start.ordinal < seen.start.ordinal);
        match runs.next() {
            // The history no longer has that start.
            Some(run) if run.start.ordinal > seen.start.ordinal => false,
            Some(run) => run.start != seen.start || seen.number > runs.next().map_or(end, |next| next.first),
            None => true,
        }
    }

    /// Returns how far this member has read a peer's log.
    #[must_use]
    pub fn mark_of(&self, peer: DiskId) -> Option<Mark> {
        Some(self.peers.get(&peer)?.mark)
    }

    /// Returns whether the rest of a peer's log has all of its writes that this member may lack.
    #[must_use]
    pub fn covers(&self, peer: DiskId) -> bool {
        self.peers.get(&peer).is_some_and(|peer| peer.earlier == Earlier::Covered)
    }

    /// Returns whether a peer has a log, for which the first comparison has not begun or was interrupted.
    #[must_use]
    pub fn awaits_comparison(&self, peer: &Report) -> bool {
        peer.log.is_some() && self.peers.get(&peer.disk).is_none_or(|peer| peer.earlier == Earlier::Comparing)
    }

    /// Records that this member has the writes of a peer's log up to `mark`.
    pub fn read_to(&mut self, peer: DiskId, mark: Mark) {
        self.peers.entry(peer).and_modify(|peer| peer.mark = mark);
    }

    /// Records that this member may lack writes before a peer's mark.
    pub fn doubt(&mut self, peer: DiskId) {
        self.peers.entry(peer).and_modify(|peer| peer.earlier = Earlier::Unknown);
    }

    /// Makes the next repair compare all rows.
    pub fn doubt_all(&mut self) {
        self.peers.values_mut().for_each(|peer| peer.earlier = Earlier::Unknown);
    }

    /// Follows the beginning of a comparison of all rows with a peer.
    pub fn begin_comparison(&mut self, peer: &Report) {
        let Some(mark) = peer.log else { return };
        let peer = self.peers.entry(peer.disk).or_insert(Peer { mark, earlier: Earlier::Unknown });
        if peer.earlier == Earlier::Unknown {
            peer.earlier = Earlier::Comparing;
        }
    }

    /// Follows the success of that comparison.
    pub fn finish_comparison(&mut self, peer: DiskId) {
        if let Some(peer) = self.peers.get_mut(&peer).filter(|peer| peer.earlier == Earlier::Comparing) {
            peer.earlier = Earlier::Covered;
        }
    }

    /// Follows the beginning of a pull. If either of two members is new, the pull covers all keys that they will share.
    pub fn begin_pull(&mut self, own: DiskId, record: &Record, survey: &Survey) {
        let is_new = |disk| !record.installed.names(disk);
        for peer in survey.reports.values().filter(|peer| peer.disk != own && record.names(peer.disk)) {
            if let Some(mark) = peer.log.filter(|_| (is_new(own) || is_new(peer.disk)) && !peer.brings_rows) {
                self.peers.entry(peer.disk).or_insert(Peer { mark, earlier: Earlier::Covered });
            }
        }
    }

    /// Returns whether this member can wait until the others have pulled their essential keys, and then find the rest
    /// of its own pull in the logs.
    #[must_use]
    pub fn can_pull_from_logs(&self, own: DiskId, survey: &Survey) -> bool {
        let Some(record) = &survey.record else { return false };
        let is_pulling = |member: &Member| {
            let report = survey.report_of(member.disk);
            survey.works(member.disk) && report.is_some_and(|report| report.log.is_some() && report.obstacle.is_none())
        };
        let is_covered = |disk| disk == own || !survey.responds(disk) || self.covers(disk);
        record.is_open
            && !record.awaits_replacements()
            && record.installed.names(own)
            && record.installed.members.values().all(|member| is_covered(member.disk))
            && record.latest().members.values().all(is_pulling)
    }
}
