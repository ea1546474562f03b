//! What one process knows about its own disk: which work is due, and whether it has its rows.

use crate::rows::decisions::survey::Survey;
use crate::rows::model::layout::{DiskId, Member};
use crate::rows::model::message::{Progress, Wish};
use crate::rows::model::record::{Record, Step};

/// The instance's entry in its ring.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It is not ACTIVE, and so keeps whatever place it has.
    Inactive,
    /// It is ACTIVE.
    #[allow(missing_docs)]
    Active { zone: String, addr: String, tokens: Vec<u32> },
    /// It is to hold no rows, because it is read-only or its zone is excluded.
    Drained,
}

/// Work that can become due again while it runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Chore {
    demands: u64,
    met: u64,
}

impl Chore {
    const DUE: Self = Self { demands: 1, met: 0 };

    /// Makes the work due.
    pub const fn demand(&mut self) {
        self.demands += 1;
    }

    /// Returns whether the work is due.
    #[must_use]
    pub const fn is_due(&self) -> bool {
        self.met < self.demands
    }

    /// Records that a run has succeeded. `before` is a copy from its beginning.
    pub const fn finish(&mut self, before: Self) {
        self.met = before.demands;
    }
}

/// The state of a process's work on its disk. None of it is saved, unlike its [notes](super::notes).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Upkeep {
    /// The step of the last pending layout for which it has pulled.
    pub pulled: Option<Step>,
    /// The step of the last pending layout for which it has pulled at least the essential keys.
    pub pulled_essentials: Option<Step>,
    /// The progress of the pull for the pending layout.
    pub progress: Progress,
    /// Whether it has pulled or repaired all its keys in the installed layout.
    pub has_rows: bool,
    /// The comparison with the other replicas, after writes that it may have missed.
    pub repair: Chore,
    /// The demands for a repair before the present step.
    earlier_demands: u64,
    /// The removal of rows that it need not keep.
    pub sweep: Chore,
    /// Whether the node is leaving for good.
    pub is_leaving: bool,
    /// Whether a quorum has saved a record whose installed layout names it.
    is_known: bool,
    /// The last step at which it has offered to join.
    offered: Option<Step>,
}

impl Upkeep {
    /// Returns the state at a start. The previous process may have offered to join at the saved step.
    #[must_use]
    pub fn new(record: Option<&Record>) -> Self {
        Self {
            pulled: None,
            pulled_essentials: None,
            progress: Progress::default(),
            has_rows: false,
            repair: Chore::DUE,
            earlier_demands: Chore::DUE.demands,
            sweep: Chore::DUE,
            is_leaving: false,
            is_known: false,
            offered: record.map(|record| record.stamp.step),
        }
    }

    /// Follows the saving of another disk id, which makes this a new member.
    pub const fn start_over(&mut self) {
        self.pulled = None;
        self.pulled_essentials = None;
        self.has_rows = false;
        self.is_known = false;
        self.repair.demand();
        self.sweep.demand();
    }

    /// Follows the saving of a later record.
    pub fn advance(&mut self, disk: DiskId, before: Option<&Record>, after: &Record) {
        self.progress = Progress::default();
        self.sweep.demand();
        let is_member = after.installed.names(disk);
        let was_member = before.is_some_and(|before| before.installed.names(disk));
        if before.is_none_or(|before| after.has_installed_since(before)) {
            // A pull covers only the keys that change. For a new member, those are all.
            self.has_rows = self.pulled == Some(after.begun) && (self.has_rows || !was_member);
            // Before a founding has ended, a row may be on one disk only, which a pull need not ask.
            self.has_rows &= after.is_open;
            // A repair at the pending step has not covered the keys that this member gains.
            let has_missed_writes = self.repair.demands > self.earlier_demands;
            // The replacements of lost disks may have rows from backups.
            if !self.has_rows || has_missed_writes || before.is_some_and(Record::awaits_replacements) {
                self.repair.demand();
            }
        }
        self.earlier_demands = self.repair.demands;
        self.has_rows &= is_member;
        self.is_known &= self.has_rows;
    }

    /// Follows a survey at the step of the saved record.
    pub fn observe(&mut self, disk: DiskId, survey: &Survey) {
        if !survey.has_quorum() {
            // This instance may be the one that is cut off, and the writers that miss it may not outlast that.
            self.repair.demand();
        } else if survey.record.as_ref().is_some_and(|record| record.installed.names(disk)) {
            self.is_known = true;
        }
    }

    /// Returns the wish to report, and remembers an offer to join.
    pub fn wish(&mut self, id: &str, disk: DiskId, record: Option<&Record>, standing: Standing) -> Wish {
        match standing {
            Standing::Active { zone, addr, tokens } if !self.is_leaving => {
                let member = Member { disk, zone, addr, tokens };
                if record.is_some_and(|record| record.latest().members.get(id) == Some(&member)) {
                    return Wish::Keep;
                }
                self.offered = record.map(|record| record.stamp.step);
                Wish::Join(member)
            }
            Standing::Inactive if !self.is_leaving => Wish::Keep,
            _ => Wish::Leave { has_offered: record.is_some_and(|record| self.has_offered(disk, record)) },
        }
    }

    /// Returns whether the next step could make this disk a member, although the record does not name it.
    #[must_use]
    pub fn has_offered(&self, disk: DiskId, record: &Record) -> bool {
        self.offered >= Some(record.stamp.step) && record.pending.is_none() && !record.names(disk)
    }

    /// Returns why an instance that is to hold rows is not ready.
    #[must_use]
    pub fn why_not_ready(&self, disk: DiskId, record: &Record) -> Option<&'static str> {
        if !record.is_open {
            Some("the founding is putting the rows in place")
        } else if !record.names(disk) {
            Some("it waits to join the layout")
        } else if !record.installed.names(disk) {
            Some("it is copying its rows")
        } else if !self.has_rows {
            Some("it is comparing its rows with the other replicas")
        } else if !self.is_known {
            Some("it waits for the other members to save the layout")
        } else {
            None
        }
    }
}
