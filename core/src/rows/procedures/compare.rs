//! The one comparison that moves rows, fills empty disks and repairs missed writes.
//!
//! The receiver sends the digests of a page of its own rows. The source responds with its rows in the same span that
//! have other digests. Neither keeps state between pages, so a comparison survives crashes and needs no time limit.
//! Sources are asked one after another, so that each row is copied once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Rows;
use super::exchange::id_of;
use super::replica::Replica;
use super::unreadable::Unreadable;
use crate::rows::decisions::survey::list_causes;
use crate::rows::model::encoding::Entry;
use crate::rows::model::layout::DiskId;
use crate::rows::model::message::{Body, Comparison, Failure, Page, Reply, TenantRows};
use crate::rows::model::selection::{Position, Selection};
use crate::rows::model::view::View;

/// The time limit for one page.
pub(super) const PAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// The reason for a comparison.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// To get the keys whose replicas the pending layout changes.
    Pull,
    /// To get the [essential](Selection::Essential) ones among them.
    PullEssentials,
    /// To get the keys of the installed layout, from the logs where that is possible.
    Repair,
    /// The same without the logs, against damaged disks.
    Audit,
}

impl Purpose {
    const fn is_pull(self) -> bool {
        matches!(self, Self::Pull | Self::PullEssentials)
    }
}

impl Rows {
    /// Copies the rows that this replica lacks from the members of the installed layout.
    ///
    /// # Errors
    /// Returns the causes if that has not succeeded with a quorum, or with every member during a founding.
    pub(super) async fn compare(&self, replica: &Replica, view: &Arc<View>, purpose: Purpose) -> Result<(), String> {
        let own = replica.disk_id();
        let record = &view.record;
        let mut compared = BTreeSet::from([own]);
        let mut causes = BTreeMap::new();
        let mut unreadable = Unreadable::default();
        for source in self.sources(replica, view) {
            // A quorum has every acknowledged row. A repair also spreads the writes that failed halfway.
            if purpose.is_pull()
                && record.has_quorum(|disk| compared.contains(&disk))
                && unreadable.obstacle(view, &compared).is_none()
            {
                break;
            }
            match self.compare_with(replica, view, purpose, source, &mut unreadable).await {
                Ok(()) => _ = compared.insert(source),
                Err(Failure::NoRoom(lack)) if record.installed.names(own) => return Err(lack),
                // A new member that cannot hold its rows counts as failing, so that its layout can be abandoned.
                Err(Failure::NoRoom(lack)) => return Err(replica.disk.fail(&lack).to_string()),
                Err(failure) => _ = causes.insert(id_of(view, source), failure.to_string()),
            }
        }
        let is_enough = match record.is_open || purpose.is_pull() {
            true => record.has_quorum(|disk| compared.contains(&disk)),
            false => record.installed.members.values().all(|member| compared.contains(&member.disk)),
        };
        if is_enough {
            return unreadable.obstacle(view, &compared).filter(|_| purpose.is_pull()).map_or(Ok(()), Err);
        }
        let survey = self.survey();
        for (id, member) in record.installed.members.iter().filter(|(_, member)| !compared.contains(&member.disk)) {
            let outage = || survey.outage(id, member).unwrap_or(Failure::Behind).to_string();
            causes.entry(id).or_insert_with(outage);
        }
        Err(format!("it cannot copy rows from {}", list_causes(causes)))
    }

    /// Returns the other members of the installed layout that respond, by zone, beginning with this one's.
    pub(super) fn sources(&self, replica: &Replica, view: &View) -> Vec<DiskId> {
        let own = replica.disk_id();
        let own_zone = view.record.latest().members.get(&replica.id).map(|member| &member.zone);
        let survey = self.survey();
        let members = view.record.installed.members.values();
        let mut sources: Vec<_> = members.filter(|member| member.disk != own && survey.responds(member.disk)).collect();
        sources.sort_by_key(|member| (Some(&member.zone) != own_zone, &member.zone));
        sources.into_iter().map(|member| member.disk).collect()
    }

    /// Copies the rows that this replica lacks from one source.
    pub(super) async fn compare_with(
        &self,
        replica: &Replica,
        view: &Arc<View>,
        purpose: Purpose,
        source: DiskId,
        unreadable: &mut Unreadable,
    ) -> Result<(), Failure> {
        let receiver = replica.disk_id();
        let selection = match purpose {
            Purpose::Pull => Selection::Changing { receiver, source },
            Purpose::PullEssentials => Selection::Essential { receiver, source },
            Purpose::Repair | Purpose::Audit => Selection::Shared { receiver, source },
        };
        let survey = self.survey();
        let Some(report) = survey.report_of(source).filter(|report| report.log.is_some() && !purpose.is_pull()) else {
            return self.copy(replica, view, source, &selection, unreadable).await;
        };
        self.follow(replica, view, source).await?;
        if purpose == Purpose::Repair && replica.state.lock().notes.covers(source) {
            return Ok(());
        }
        replica.update_at(view, |state| state.notes.begin_comparison(report))?;
        match self.copy(replica, view, source, &selection, unreadable).await {
            Ok(()) => replica.update_at(view, |state| state.notes.finish_comparison(source)),
            Err(refusal @ Failure::BadRow(_)) => {
                replica.update_at(view, |state| state.notes.doubt(source)).and(Err(refusal))
            }
            Err(failure) => Err(failure),
        }
    }

    /// Copies the selected rows of which a source has another version.
    pub(super) async fn copy(
        &self,
        replica: &Replica,
        view: &Arc<View>,
        source: DiskId,
        selection: &Selection,
        unreadable: &mut Unreadable,
    ) -> Result<(), Failure> {
        let receiver = replica.disk_id();
        let is_pull = matches!(selection, Selection::Changing { .. } | Selection::Essential { .. });
        let mut refusal = None;
        let mut next = Some(Position::default());
        while let Some(from) = next {
            let began = self.now();
            let own = replica.walk(view, selection, from.clone(), None).await?;
            let salt = self.host.random();
            let digests =
                own.tenants.iter().flat_map(|part| part.rows.iter().map(|row| row.digest(&part.tenant, salt)));
            let comparison = Comparison {
                selection: selection.clone(),
                from: from.clone(),
                digests: digests.collect(),
                until: own.next,
                cutoff: self.survey().cutoff(),
                salt,
            };
            let reply = self.ask(view, source, &Body::Compare(Box::new(comparison)), self.now() + PAGE_TIMEOUT).await?;
            let mut page = match reply {
                Reply::Differences(page) if page.next.as_ref().is_none_or(|next| *next > from) => page,
                _ => return Err(Failure::unexpected_reply()),
            };
            // This source's version may be older than the one that cannot be read here.
            for TenantRows { tenant, rows } in &mut page.tenants {
                rows.retain(|row| !own.unreadable.iter().any(|at| at.key == row.key && at.tenant == *tenant));
            }
            let copied = page.rows();
            match replica.merge_copies(Some(view.stamp()), page.tenants).await {
                // The other rows are still copied.
                Err(failure @ Failure::BadRow(_)) => refusal = Some(failure),
                other => other?,
            }
            replica.state.lock().rows_copied += copied;
            let pulled = if is_pull { copied } else { 0 };
            replica.update_at(view, |state| state.upkeep.progress.copied += pulled)?;
            unreadable.note(receiver, own.unreadable)?;
            unreadable.note(source, page.unreadable)?;
            next = page.next;
            self.rest_since(began).await;
        }
        refusal.map_or(Ok(()), Err)
    }

    /// Pauses for as long as a page has taken, which leaves at least half of the disks' time to requests.
    pub(super) async fn rest_since(&self, began: Instant) {
        self.host.sleep(self.now() - began).await;
    }
}

impl Replica {
    /// Returns the rows of a comparison that the receiver lacks.
    pub(super) async fn differences(&self, view: &Arc<View>, comparison: Comparison) -> Result<Page, Failure> {
        let Comparison { selection, from, until, cutoff, salt, digests } = comparison;
        let mut page = self.walk(view, &selection, from, until.as_ref()).await?;
        page.tenants.retain_mut(|part| {
            part.rows.retain(|row| !row.has_expired(cutoff) && !digests.contains(&row.digest(&part.tenant, salt)));
            part.rows.iter_mut().for_each(Entry::fit_into_message);
            !part.rows.is_empty()
        });
        Ok(page)
    }
}
