//! Small layouts and surveys. An id is a zone's letter and a digit, and its disk id is the same in hexadecimal.

use std::sync::Arc;
use std::time::Duration;

use crate::ring::Placement;
use crate::rows::decisions::survey::Survey;
use crate::rows::decisions::upkeep::Standing;
use crate::rows::model::layout::{DiskId, Layout, Member, Replication};
use crate::rows::model::message::{Failure, Progress, Report, Wish};
use crate::rows::model::record::Record;
use crate::rows_status::ShardSizes;

pub(super) const ZONES: Replication = Replication { factor: 3, has_zones: true, placement: Placement::Dskit };

pub(super) fn disk(id: &str) -> DiskId {
    id.parse().unwrap()
}

/// Returns a member with one token. Within a zone, the lowest digit owns the ring key 0.
pub(super) fn member(id: &str) -> Member {
    Member { disk: disk(id), zone: id[..1].to_owned(), addr: format!("{id}:1"), tokens: vec![disk(id).0 as u32] }
}

pub(super) fn active(id: &str) -> Standing {
    let Member { zone, addr, tokens, .. } = member(id);
    Standing::Active { zone, addr, tokens }
}

/// Returns a layout with zones. Spaces separate the ids.
pub(super) fn layout(ids: &str) -> Layout {
    let members = ids.split_whitespace().map(|id| (id.to_owned(), member(id))).collect();
    Layout { members, replication: ZONES, shard_sizes: ShardSizes::default() }
}

/// Returns a record that serves requests, at step 0.
pub(super) fn record(ids: &str) -> Record {
    Record { is_open: true, ..Record::found(7, layout(ids)) }
}

/// Returns the report of an instance that has nothing to do.
pub(super) fn report(disk: DiskId) -> Report {
    Report {
        disk,
        wish: Wish::Keep,
        replication: ZONES,
        has_pulled: true,
        has_essentials: false,
        has_rows: true,
        lacks_copies: false,
        has_swept: true,
        brings_rows: false,
        store_failure: None,
        lack_of_room: None,
        unreadable: None,
        obstacle: None,
        progress: Progress::default(),
        dismissed: [].into(),
        clock: Duration::from_secs(100),
        log: None,
        seen: None,
    }
}

/// Returns a survey to which all members respond.
pub(super) fn survey(record: &Record) -> Survey {
    let members = || record.layouts().flat_map(|layout| &layout.members);
    Survey {
        record: Some(Arc::new(record.clone())),
        ring: Some(members().map(|(id, _)| id.clone()).collect()),
        reports: members().map(|(id, member)| (id.clone(), report(member.disk))).collect(),
        failures: [].into(),
    }
}

/// Returns a survey of instances that have no record, and want to join.
pub(super) fn unfounded(ids: &str) -> Survey {
    Survey { ring: Some(ids.split_whitespace().map(str::to_owned).collect()), ..Survey::default() }.joining(ids)
}

impl Survey {
    /// Changes the reports of these instances, and adds those that are missing.
    pub(super) fn with(mut self, ids: &str, change: impl Fn(&mut Report)) -> Self {
        for id in ids.split_whitespace() {
            change(self.reports.entry(id.to_owned()).or_insert_with(|| report(disk(id))));
        }
        self
    }

    pub(super) fn joining(self, ids: &str) -> Self {
        self.with(ids, |report| report.wish = Wish::Join(member(&format!("{:x}", report.disk.0))))
    }

    pub(super) fn leaving(self, ids: &str) -> Self {
        self.with(ids, |report| report.wish = Wish::Leave { has_offered: false })
    }

    pub(super) fn silent(mut self, ids: &str) -> Self {
        for id in ids.split_whitespace() {
            self.reports.remove(id);
            self.failures.insert(id.to_owned(), Failure::Unreachable("timed out".to_owned()));
        }
        self
    }

    pub(super) fn dismissed(mut self, ids: &str) -> Self {
        self.reports.values_mut().for_each(|report| report.dismissed.extend(ids.split_whitespace().map(disk)));
        self
    }

    /// Gives these instances empty disks, with which they want to join.
    pub(super) fn emptied(self, ids: &str) -> Self {
        self.joining(ids).with(ids, |report| {
            report.disk.0 += 0x100;
            if let Wish::Join(member) = &mut report.wish {
                member.disk = report.disk;
            }
        })
    }
}
