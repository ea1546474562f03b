//! The responses of all instances at one step, and what follows from them for a leave or an expiry.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use super::plan::oversized_change;
use crate::rows::model::layout::{DiskId, Layout, Member};
use crate::rows::model::message::{Failure, Report, Wish};
use crate::rows::model::record::Record;
use crate::wording::list_with;

/// The number of causes that a message names.
const LISTED: usize = 5;

/// The result of asking the members of both layouts and the instances of the ring for their reports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Survey {
    /// The record that every instance with a report has saved.
    pub record: Option<Arc<Record>>,
    /// The ids in the ring, or `None` if this node has not read it.
    pub ring: Option<BTreeSet<String>>,
    /// The reports, by instance id.
    pub reports: BTreeMap<String, Report>,
    /// The other instances.
    pub failures: BTreeMap<String, Failure>,
}

impl Survey {
    /// Returns the report of a disk.
    #[must_use]
    pub fn report_of(&self, disk: DiskId) -> Option<&Report> {
        self.reports.values().find(|report| report.disk == disk)
    }

    /// Returns whether a disk has responded.
    #[must_use]
    pub fn responds(&self, disk: DiskId) -> bool {
        self.report_of(disk).is_some()
    }

    /// Returns whether a disk has responded, and its store works.
    #[must_use]
    pub fn works(&self, disk: DiskId) -> bool {
        self.report_of(disk).is_some_and(|report| report.store_failure.is_none())
    }

    /// Returns why a disk refuses clients' puts.
    pub(crate) fn lack_of_room(&self, disk: DiskId) -> Option<&str> {
        self.report_of(disk)?.lack_of_room.as_deref()
    }

    /// Describes the nearly full disks of the installed layout, if they are in several domains.
    ///
    /// Clients then write none of their keys. A member that kept missing writes could not pull them for lack of room,
    /// and a change that would relieve it needs the pulls of all domains but one.
    pub(crate) fn full_domains(&self) -> Option<String> {
        let layout = &self.record.as_ref()?.installed;
        if layout.has_quorum(|disk| self.lack_of_room(disk).is_none()) {
            return None;
        }
        let full = layout.members.iter().filter_map(|(id, member)| Some((id, self.lack_of_room(member.disk)?)));
        Some(format!("disks are nearly full in several domains: {}. Add instances or room", list_causes(full)))
    }

    /// Returns whether a disk has said that it leaves, or was forgotten.
    pub(crate) fn is_dismissed(&self, disk: DiskId) -> bool {
        self.reports.values().any(|report| report.dismissed.contains(&disk))
    }

    /// Returns the silent instances for which a founding waits. Even one that is no member may have ported rows.
    pub(crate) fn missed_by_founding(&self) -> BTreeMap<&String, String> {
        let is_founding = self.record.as_ref().is_some_and(|record| !record.is_open && record.barred.is_empty());
        self.failures.iter().filter(|_| is_founding).map(|(id, failure)| (id, failure.to_string())).collect()
    }

    /// Returns whether a quorum of the installed layout has saved the record.
    #[must_use]
    pub fn has_quorum(&self) -> bool {
        self.record.as_ref().is_some_and(|record| record.has_quorum(|disk| self.responds(disk)))
    }

    /// Returns whether all other members of the pending layout have pulled their essential keys.
    #[must_use]
    pub fn have_others_essentials(&self, own: DiskId) -> bool {
        let has_them = |disk| disk == own || self.report_of(disk).is_some_and(|report| report.has_essentials);
        self.record.as_ref().is_some_and(|record| record.latest().members.values().all(|member| has_them(member.disk)))
    }

    /// Returns whether every instance of the ring has said that it has no record.
    #[must_use]
    pub fn is_unfounded(&self) -> bool {
        self.record.is_none() && self.ring.is_some() && self.failures.is_empty() && !self.reports.is_empty()
    }

    /// Returns whether the ring has an instance that is no member yet, and has not said that it leaves.
    #[must_use]
    pub fn has_newcomer(&self) -> bool {
        let is_member = |id: &str| self.record.iter().any(|record| record.disks_of(id).next().is_some());
        let leaves = |id: &str| self.reports.get(id).is_some_and(|report| matches!(report.wish, Wish::Leave { .. }));
        self.ring.iter().flatten().any(|id| !is_member(id) && !leaves(id))
    }

    /// Returns whether a disk may be deleted. `has_offered` says whether it has offered to join at this step.
    #[must_use]
    pub fn is_free(&self, disk: DiskId, has_offered: bool) -> bool {
        let is_omitted = |record: &Arc<Record>| record.is_open && !record.names(disk);
        !has_offered && self.record.as_ref().is_some_and(is_omitted) && self.has_quorum()
    }

    /// Returns the time up to which rows count as expired. It is the earliest clock of a quorum, so that one clock that
    /// is ahead removes no row.
    #[must_use]
    pub fn cutoff(&self) -> Duration {
        let earliest = self.reports.values().map(|report| report.clock).min();
        earliest.filter(|_| self.has_quorum()).unwrap_or_default()
    }

    /// Returns why a member cannot store rows, if it cannot.
    pub(crate) fn outage(&self, id: &str, member: &Member) -> Option<Failure> {
        match self.reports.get(id) {
            Some(report) if report.disk == member.disk => report.store_failure.clone().map(Failure::Store),
            Some(_) => Some(Failure::OtherDisk),
            None => Some(self.failures.get(id).cloned().unwrap_or(Failure::Behind)),
        }
    }

    /// Describes the members of a layout that cannot store rows.
    pub(crate) fn outages(&self, layout: &Layout) -> String {
        let outages = layout.members.iter().filter_map(|(id, member)| Some((id, self.outage(id, member)?)));
        list_causes(outages)
    }

    /// Returns why the present change, or any next one, cannot finish.
    #[must_use]
    pub fn obstacle(&self) -> Option<String> {
        self.obstacle_of_members().or_else(|| oversized_change(self).map(|change| change.reason))
    }

    /// Returns why the members cannot finish any change.
    pub(crate) fn obstacle_of_members(&self) -> Option<String> {
        let Some(record) = &self.record else { return Some(self.why_no_record()) };
        if !self.has_quorum() {
            return Some(format!("the layout has no quorum: {}", self.outages(&record.installed)));
        }
        let layout = record.latest();
        let mut causes = BTreeMap::new();
        let mut stalled = BTreeSet::new();
        for (id, member) in &layout.members {
            let outage = self.outage(id, member).map(|failure| failure.to_string());
            if let Some(cause) = outage.or_else(|| self.reports.get(id)?.obstacle.clone()) {
                causes.insert(id, cause);
                stalled.insert(member.disk);
            }
        }
        let is_stalled = match record.pending {
            Some(_) => !layout.has_quorum(|disk| !stalled.contains(&disk)),
            None if record.is_open => !layout.has_quorum(|disk| self.works(disk)),
            None => {
                causes.extend(self.missed_by_founding());
                causes.extend(self.reports.iter().filter_map(|(id, report)| Some((id, report.obstacle.clone()?))));
                !causes.is_empty()
            }
        };
        is_stalled.then(|| list_causes(causes))
    }

    /// Explains why it is unknown whether a layout exists.
    pub(crate) fn why_no_record(&self) -> String {
        if self.ring.is_none() {
            "this node has not read the ring".to_owned()
        } else if !self.failures.is_empty() {
            format!("not every instance has said whether it has a layout: {}", list_causes(&self.failures))
        } else if self.reports.is_empty() {
            "the ring has no instances".to_owned()
        } else {
            "no instance has a layout".to_owned()
        }
    }
}

/// Lists instances, each with a cause.
pub(crate) fn list_causes(causes: impl IntoIterator<Item = (impl Display, impl Display)>) -> String {
    list_with("; ", causes.into_iter().map(|(id, cause)| format!("{id}: {cause}")), LISTED)
}
