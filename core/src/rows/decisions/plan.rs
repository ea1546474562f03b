//! Chooses the next record from a survey. Any node may propose it; the vote makes that safe.

use std::collections::{BTreeMap, BTreeSet};

use super::saved::Saved;
use super::survey::Survey;
use crate::rows::model::layout::{DiskId, Layout, Member, Replication};
use crate::rows::model::message::{Report, Wish};
use crate::rows::model::record::Record;
use crate::rows_status::ShardSizes;
use crate::wording::list;

/// A step that needs no operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Makes a layout pending.
    Begin(Layout),
    /// Installs the pending layout.
    Install,
    /// Drops the pending layout, because it makes requests fail.
    Abandon,
    /// Changes nothing, but voids the offers to join.
    Skip,
    /// Ends the founding.
    Open,
}

impl Change {
    /// Returns the record after this change.
    #[must_use]
    pub fn apply(self, record: &Record) -> Record {
        match self {
            Self::Begin(layout) => record.begin(layout),
            Self::Install => record.install(),
            Self::Abandon | Self::Skip => record.next(),
            Self::Open => Record { is_open: true, ..record.next() },
        }
    }
}

/// Returns the change that is due.
#[must_use]
pub fn next_change(survey: &Survey) -> Option<Change> {
    let record = survey.record.as_ref().filter(|_| survey.has_quorum())?;
    if let Some(pending) = &record.pending {
        return end_of_change(survey, &record.installed, pending);
    }
    let wanted = wanted_layout(survey, record);
    if wanted != record.installed && wanted.has_quorum(|disk| survey.works(disk)) {
        return Some(Change::Begin(wanted));
    }
    if survey.reports.values().any(|report| report.wish == Wish::Leave { has_offered: true }) {
        return Some(Change::Skip);
    }
    let has_swept = survey.reports.values().all(|report| report.has_swept) && survey.missed_by_founding().is_empty();
    let is_in_place = is_complete(survey, record) && has_swept;
    (!record.is_open && is_in_place).then_some(Change::Open)
}

/// A layout that is due, but does not fit into the record.
pub(crate) struct Oversized {
    pub(crate) layout: Layout,
    pub(crate) reason: String,
}

/// Returns the change that is due, if it cannot begin because of its size.
pub(crate) fn oversized_change(survey: &Survey) -> Option<Oversized> {
    let Some(Change::Begin(layout)) = next_change(survey) else { return None };
    let reason = survey.record.as_ref()?.begin(layout.clone()).encode().err()?;
    Some(Oversized { layout, reason })
}

/// A quorum's pulls would be enough to install a layout. Waiting for every member that is still pulling keeps all
/// copies of each row. A restarted member may finish its comparison too, because each step would start that again.
fn end_of_change(survey: &Survey, installed: &Layout, pending: &Layout) -> Option<Change> {
    if !pending.has_quorum(|disk| survey.works(disk)) {
        return Some(Change::Abandon);
    }
    let is_behind = |report: &Report| !report.has_pulled || (installed.names(report.disk) && !report.has_rows);
    let is_catching_up = |report: &Report| is_behind(report) && report.obstacle.is_none() && survey.works(report.disk);
    let is_waiting = pending.members.values().filter_map(|member| survey.report_of(member.disk)).any(is_catching_up);
    let has_pulled = pending.has_quorum(|disk| survey.report_of(disk).is_some_and(|report| report.has_pulled));
    (has_pulled && !is_waiting).then_some(Change::Install)
}

/// Returns whether no change is running, and every member has its rows. Moved rows are removed only then, so that no
/// two procedures copy the same row, unless a disk is short of room.
#[must_use]
pub fn is_complete(survey: &Survey, record: &Record) -> bool {
    let has_rows = |member: &Member| survey.report_of(member.disk).is_some_and(|report| report.has_rows);
    record.pending.is_none() && record.installed.members.values().all(has_rows)
}

/// Returns the layout that follows the latest one, if the instances get their wishes.
#[must_use]
pub fn wanted_layout(survey: &Survey, record: &Record) -> Layout {
    let mut wanted = record.latest().clone();
    // In a stop of the whole fleet, there is nowhere to move rows.
    if survey.reports.values().all(|report| matches!(report.wish, Wish::Leave { .. })) {
        return wanted;
    }
    let has_zones = wanted.replication.has_zones;
    wanted.members.extend(offers(survey).into_iter().filter(|(_, member)| !has_zones || !member.zone.is_empty()));
    if let Some(replication) = agreed_replication(survey) {
        let changed = Layout { replication, ..wanted.clone() };
        if changed.validate().is_ok() {
            wanted = changed;
        }
    }

    let is_departing = |id: &String, member: &Member| match survey.reports.get(id) {
        // Until the founding has ended, a leaving member may have the only copy of a row.
        Some(report) => record.is_open && matches!(report.wish, Wish::Leave { .. }),
        None => record.barred.contains(&member.disk) || survey.is_dismissed(member.disk),
    };
    let departing = wanted.members.iter().filter(|(id, member)| is_departing(id, member));
    let departing: BTreeSet<DiskId> = departing.map(|(_, member)| member.disk).collect();
    without(&wanted, &departing, survey)
}

/// Removes members from a layout, except those of domains without which it would have fewer domains than replicas.
fn without(layout: &Layout, departing: &BTreeSet<DiskId>, survey: &Survey) -> Layout {
    let staying = layout.domains(|member| !departing.contains(&member.disk));
    // A drained member keeps running, unlike one that leaves. It can thus take the rows of those that are gone.
    let drained = layout.domains(|member| survey.responds(member.disk) && !survey.is_dismissed(member.disk));
    let responding = layout.domains(|member| survey.responds(member.disk));
    let mut emptied: Vec<&str> = layout.domains(|_| true).difference(&staying).copied().collect();
    // Keeping a member that is about to stop, instead of one that has stopped, would leave two domains down.
    emptied.sort_by_key(|domain| (!drained.contains(domain), responding.contains(domain)));
    emptied.truncate(layout.replication.factor.saturating_sub(staying.len()));

    let is_needed =
        |domain: &str, disk| emptied.contains(&domain) && (survey.responds(disk) || !drained.contains(domain));
    let mut smaller = layout.clone();
    smaller
        .members
        .retain(|id, member| !departing.contains(&member.disk) || is_needed(layout.domain(id, member), member.disk));
    smaller
}

/// Returns why the leave of the instance that has `saved` cannot finish, unless other instances start.
///
/// A member that has no replacement still waits while others are leaving, because their rows need its quorum.
#[must_use]
pub fn why_leave_cannot_finish(survey: &Survey, record: &Record, saved: &Saved) -> Option<&'static str> {
    if !record.has_quorum(|disk| survey.responds(disk) || !saved.dismissed.contains(&disk)) {
        return Some("too many other members have stopped");
    }
    let wanted = wanted_layout(survey, record);
    let is_departing = |member: &Member| survey.responds(member.disk) && !wanted.names(member.disk);
    let frees_others =
        record.installed.members.values().any(is_departing) && wanted.has_quorum(|disk| survey.works(disk));
    (survey.has_quorum() && wanted.names(saved.disk) && !frees_others).then_some("no other instance can take its place")
}

fn offers(survey: &Survey) -> BTreeMap<String, Member> {
    let offer = |(id, report): (&String, &Report)| match &report.wish {
        Wish::Join(member) if report.store_failure.is_none() && !member.tokens.is_empty() => {
            Some((id.clone(), member.clone()))
        }
        _ => None,
    };
    survey.reports.iter().filter_map(offer).collect()
}

fn agreed_replication(survey: &Survey) -> Option<Replication> {
    let mut settings = survey.reports.values().map(|report| report.replication);
    let first = settings.next()?;
    settings.all(|other| other == first).then_some(first)
}

/// Returns the first layout of a fleet.
///
/// # Errors
/// Returns the reason why the fleet cannot be founded now.
pub fn first_layout(survey: &Survey, shard_sizes: ShardSizes) -> Result<Layout, String> {
    if !survey.is_unfounded() {
        return Err(survey.why_no_record());
    }
    for (id, report) in &survey.reports {
        if let Some(failure) = &report.store_failure {
            return Err(format!("the store of {id} fails: {failure}"));
        }
        if report.wish == Wish::Keep {
            return Err(format!("{id} is not ACTIVE"));
        }
    }
    let replication = agreed_replication(survey)
        .ok_or("the instances differ in replication_factor, zone_awareness_enabled or placement")?;
    let layout = Layout { members: offers(survey), replication, shard_sizes };
    layout.validate()?;
    Ok(layout)
}

/// Returns the record that bars lost disks. The ordinary steps then replace them from the remaining members. If none
/// remains, the record installs the replacements like a founding.
///
/// # Errors
/// Returns the reason why the loss cannot or need not be accepted.
pub fn accept_loss(survey: &Survey, record: &Record, lost: &BTreeSet<DiskId>) -> Result<Record, String> {
    if let Some(disk) = lost.iter().find(|disk| !record.names(**disk)) {
        return Err(format!("no member has the disk {disk}"));
    }
    if let Some(disk) = lost.iter().find(|disk| survey.responds(**disk)) {
        return Err(format!("the disk {disk} responds"));
    }
    if survey.has_quorum() {
        return Err("the other members have every row; forget an instance that will not return".to_owned());
    }
    let mut next = record.next();
    next.stamp.step.losses = record.stamp.step.losses.saturating_add(1);
    next.barred.extend(lost);

    // The lost members may have installed the pending layout, whose members may since have acknowledged writes.
    let members = record.layouts().flat_map(|layout| &layout.members);
    let silent = members.filter(|(_, member)| !next.barred.contains(&member.disk) && !survey.responds(member.disk));
    let silent: BTreeSet<String> = silent.map(|(id, member)| format!("{id} with the disk {}", member.disk)).collect();
    if !silent.is_empty() {
        return Err(format!("these members are missing too; start them, or name their disks: {}", list(silent, 10)));
    }
    let wanted = wanted_layout(survey, &next);
    if next.barred.iter().any(|disk| wanted.names(*disk)) {
        return Err("too few instances can replace the lost ones; start them first".to_owned());
    }
    if record.installed.members.values().all(|member| next.barred.contains(&member.disk)) {
        next.installed = wanted;
        next.begun = next.stamp.step;
        next.is_open = false;
    }
    Ok(next)
}
