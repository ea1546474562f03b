//! Derives the status that an operator sees from a survey.

use super::plan::{first_layout, oversized_change, wanted_layout};
use super::survey::{Survey, list_causes};
use crate::plural::count;
use crate::rows::model::layout::{Layout, Member};
use crate::rows::model::message::{Failure, Report, Wish};
use crate::rows::model::record::Record;
use crate::rows_status::{RowsChange, RowsHealth, RowsMember, RowsStatus, ShardSizes};
use crate::wording::list;

impl RowsStatus {
    /// Returns the status of the fleet, with the fields about this node as on a gateway.
    #[must_use]
    pub fn of(ring: &str, name: &str, survey: &Survey) -> Self {
        let mut status = Self {
            ring: ring.to_owned(),
            name: name.to_owned(),
            health: RowsHealth::Unknown,
            summary: survey.why_no_record(),
            step: 0,
            change: None,
            members: Vec::new(),
            shard_sizes: ShardSizes::default(),
            not_ready: None,
            may_stop: true,
            is_disk_needed: false,
            rows_copied: 0,
            rows_removed: 0,
        };
        if let Some(record) = &survey.record {
            status.step = record.stamp.step.number;
            status.change = match &record.pending {
                Some(pending) => Some(change(survey, record, pending)),
                None => oversized_change(survey).map(|oversized| RowsChange {
                    description: describe(&record.installed, &oversized.layout),
                    rows_copied: 0,
                    rows_left: None,
                    waits_for: Vec::new(),
                    obstacle: Some(oversized.reason),
                }),
            };
            status.members = members(survey, record);
            status.shard_sizes.clone_from(&record.installed.shard_sizes);
            status.judge(survey, record);
        } else if survey.is_unfounded() {
            status.health = RowsHealth::Unfounded;
            status.summary = founding_advice(ring, name, survey);
        }
        status
    }

    fn judge(&mut self, survey: &Survey, record: &Record) {
        let Self { ring, name, .. } = self;
        let foreign = survey.failures.iter().filter(|(_, failure)| **failure == Failure::OtherFounding);
        let foreign: Vec<&String> = foreign.map(|(id, _)| id).collect();
        let failing = record.layouts().find(|layout| !layout.has_quorum(|disk| survey.works(disk)));
        let installed = self.members.iter().filter(|member| !member.is_joining);
        let problems: Vec<_> = installed.filter_map(|member| Some((&member.id, member.problem.as_ref()?))).collect();

        if !foreign.is_empty() {
            self.health = RowsHealth::Failing;
            self.summary = format!(
                "the rows were founded twice, and these instances belong to the other founding: {}. Stop the \
                 instances of one founding, remove their records but not their rows, and start them again. Restart \
                 the gateways of that founding too",
                list(foreign, 5)
            );
        } else if let Some(layout) = failing {
            self.health = RowsHealth::Failing;
            let outlook = if record.has_quorum(|disk| survey.works(disk)) {
                "The fleet changes its layout by itself".to_owned()
            } else if survey.has_quorum() {
                "Repair the stores that fail, and keep their disks".to_owned()
            } else {
                format!(
                    "Start those that do not respond with their disks. If these are lost for good, or were restored \
                     from backups, start replacements and run `annulus rows accept-loss {ring} {name} DISK...`"
                )
            };
            let outages = survey.outages(layout);
            self.summary =
                format!("requests can fail, because members are missing in several domains: {outages}. {outlook}");
        } else if !record.is_open {
            self.health = RowsHealth::Founding;
            self.summary = survey.obstacle().unwrap_or_else(|| "the rows are being put in place".to_owned());
        } else if let Some(full) = survey.full_domains() {
            self.health = RowsHealth::Failing;
            self.summary = format!("puts fail, because {full}");
        } else if !problems.is_empty() {
            self.health = RowsHealth::Degraded;
            self.summary = format!("rows lack a copy: {}", list_causes(problems));
        } else {
            self.health = RowsHealth::Healthy;
            let members = count(record.installed.members.len(), "member");
            self.summary = format!("every row has {} copies, among {members}", record.installed.replication.factor);
        }
        let wanted = wanted_layout(survey, record);
        let is_held = |report: &Report| matches!(report.wish, Wish::Leave { .. }) && wanted.names(report.disk);
        let held: Vec<&String> =
            survey.reports.iter().filter(|(_, report)| is_held(report)).map(|(id, _)| id).collect();
        if record.is_open && !held.is_empty() {
            self.summary += &format!(". No other instance can take the rows of {}", list(held, 5));
        }
    }
}

/// Tells the operator of a fleet without a layout what to do.
pub(crate) fn founding_advice(ring: &str, name: &str, survey: &Survey) -> String {
    let obstacle = first_layout(survey, ShardSizes::default()).err();
    format!(
        "no instance has a layout. If the service had rows, attach its disks. If it is new or newly ported, run \
         `annulus rows found {ring} {name}` or call `Replicated::found`, once{}",
        obstacle.map(|obstacle| format!(". That cannot succeed yet: {obstacle}")).unwrap_or_default()
    )
}

fn members(survey: &Survey, record: &Record) -> Vec<RowsMember> {
    let joining = record.latest().members.iter().filter(|(_, member)| !record.installed.names(member.disk));
    let describe = |(id, member): (&String, &Member)| {
        let problem = problem(survey, record, id, member);
        RowsMember {
            id: id.clone(),
            zone: member.zone.clone(),
            disk: member.disk.to_string(),
            is_joining: !record.installed.names(member.disk),
            is_leaving: !record.latest().names(member.disk),
            is_catching_up: matches!(problem, Some(Problem::CatchingUp)),
            problem: problem.map(Problem::into_text),
            may_stop: false,
        }
    };
    let all = record.installed.members.iter().chain(joining);
    let mut members: Vec<RowsMember> = all.clone().map(describe).collect();

    let troubled: Vec<_> = all.clone().zip(&members).filter(|(_, status)| status.problem.is_some()).collect();
    let troubled: Vec<_> = troubled.into_iter().map(|((_, member), _)| member.disk).collect();
    for ((_, member), status) in all.zip(&mut members) {
        let remains = |disk| disk != member.disk && !troubled.contains(&disk);
        status.may_stop = record.layouts().all(|layout| !layout.names(member.disk) || layout.has_quorum(remains));
    }
    members
}

/// Why a member lacks rows or cannot serve them.
enum Problem {
    /// It is comparing its rows, and has met no obstacle.
    CatchingUp,
    Other(String),
}

impl Problem {
    fn into_text(self) -> String {
        match self {
            Self::CatchingUp => "it is catching up".to_owned(),
            Self::Other(text) => text,
        }
    }
}

fn problem(survey: &Survey, record: &Record, id: &str, member: &Member) -> Option<Problem> {
    if let Some(outage) = survey.outage(id, member) {
        return Some(Problem::Other(outage.to_string()));
    }
    let report = survey.reports.get(id)?;
    if let Some(lack) = &report.lack_of_room {
        return Some(Problem::Other(lack.clone()));
    }
    if let Some(row) = &report.unreadable {
        return Some(Problem::Other(format!("it cannot read {row}")));
    }
    let is_behind = record.installed.names(member.disk) && (!report.has_rows || report.lacks_copies);
    is_behind.then(|| report.obstacle.clone().map_or(Problem::CatchingUp, Problem::Other))
}

fn change(survey: &Survey, record: &Record, pending: &Layout) -> RowsChange {
    let mut change = RowsChange {
        description: describe(&record.installed, pending),
        rows_copied: 0,
        rows_left: Some(0),
        waits_for: Vec::new(),
        obstacle: survey.obstacle(),
    };
    for (id, member) in &pending.members {
        let report = survey.report_of(member.disk);
        let progress = report.map(|report| report.progress).unwrap_or_default();
        change.rows_copied = change.rows_copied.saturating_add(progress.copied);
        if !report.is_some_and(|report| report.has_pulled) {
            let left = progress.total.map(|total| total.saturating_sub(progress.copied));
            change.rows_left = change.rows_left.zip(left).map(|(sum, left)| sum.saturating_add(left));
            change.waits_for.push(id.clone());
        }
    }
    change
}

fn describe(before: &Layout, after: &Layout) -> String {
    let mut parts = Vec::new();
    for (id, member) in &after.members {
        match before.members.get(id) {
            None => parts.push(format!("{id} joins")),
            Some(earlier) if earlier.disk != member.disk => parts.push(format!("{id} fills a new disk")),
            Some(earlier) if earlier != member => parts.push(format!("{id} has another address, zone or tokens")),
            Some(_) => {}
        }
    }
    let leaving = before.members.keys().filter(|id| !after.members.contains_key(*id));
    parts.extend(leaving.map(|id| format!("{id} leaves")));
    if before.shard_sizes != after.shard_sizes {
        parts.push("shard sizes change".to_owned());
    }
    if before.replication != after.replication {
        parts.push("the ring's settings change".to_owned());
    }
    list(parts, 10)
}
