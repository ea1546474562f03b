//! Surveys the fleet, which also spreads the record, and proposes the steps that are due.

use std::collections::BTreeSet;
use std::mem::{Discriminant, discriminant};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::{join_all, try_join_all};

use super::Rows;
use super::replica::Replica;
use crate::backoff::Backoff;
use crate::rows::decisions::plan::{Change, first_layout, next_change};
use crate::rows::decisions::survey::Survey;
use crate::rows::model::layout::DiskId;
use crate::rows::model::message::{Body, Failure, Reply, Target, Wish};
use crate::rows::model::record::Stamp;
use crate::rows::model::view::View;
use crate::rows_status::{RowsHealth, ShardSizes};

/// The time limit for a probe or a vote.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The time within which a running node ends another survey.
pub(super) const SURVEY_LIMIT: Duration = Duration::from_secs(30);

/// The shortest pause between surveys.
const MIN_PAUSE: Duration = Duration::from_millis(100);

/// The pauses between surveys, from the last [`Rows::wake`] on.
const PAUSES: Backoff = Backoff::new(MIN_PAUSE, Duration::from_secs(5));

/// The longest pause while a change is due or running, or the rows are not healthy.
const BUSY_PAUSE: Duration = Duration::from_secs(1);

/// How long a layout must be wanted or unreachable before it is begun or abandoned. This gathers changes.
const GATHER: Duration = Duration::from_millis(500);

/// How long the other instances leave a step to those whose turn it is, at least and then at random.
const STANDBY: Duration = Duration::from_secs(2);

/// A change that is due, and the time at which this node proposes it.
struct Due {
    stamp: Stamp,
    change: Discriminant<Change>,
    at: Instant,
}

impl Rows {
    pub(super) async fn observe(&self) {
        let mut pauses = PAUSES;
        let mut due = None;
        loop {
            let survey = self.take_survey().await;
            if let Some(replica) = &self.replica {
                self.propose_if_due(replica, &survey, &mut due).await;
            }
            let status = self.status();
            let is_calm = status.health == RowsHealth::Healthy && status.change.is_none() && status.not_ready.is_none();
            self.host.publish(status);

            let mut pause = pauses.next_delay();
            if !is_calm || due.is_some() {
                pause = pause.min(BUSY_PAUSE);
            }
            if let Some(due) = &due {
                pause = pause.min(self.time_until(due.at));
            }
            self.host.sleep(MIN_PAUSE).await;
            if self.within(pause.saturating_sub(MIN_PAUSE), self.survey_due.notified()).await.is_some() {
                pauses = PAUSES;
            }
        }
    }

    /// Waits for a survey that begins after this call.
    pub(super) async fn next_survey(&self) -> Arc<Survey> {
        self.wake();
        self.later_survey().await
    }

    /// Like [`Rows::next_survey`], but does not hasten it.
    pub(super) async fn later_survey(&self) -> Arc<Survey> {
        let begun = self.caller.lock().surveys_begun;
        self.until(|caller| (caller.surveys_ended > begun).then(|| caller.survey.clone())).await
    }

    /// Asks all instances until they have been asked at the latest step, and publishes the result.
    async fn take_survey(&self) -> Arc<Survey> {
        let dismissed = self.replica.as_ref().map(|replica| replica.saved().dismissed.clone()).unwrap_or_default();
        let previous = self.survey();
        let survey = loop {
            self.caller.lock().surveys_begun += 1;
            let view = self.view();
            let disk = self.disk();
            let survey = self.probe_all(view.as_deref(), &previous).await;
            if let (Some(replica), Some(disk)) = (&self.replica, disk) {
                let marks = survey.reports.values().filter_map(|report| report.seen);
                // A disk that fails or hangs reports that itself.
                self.within(PROBE_TIMEOUT, try_join_all(marks.map(|seen| replica.check_history(disk, seen)))).await;
            }
            if self.disk() == disk && self.view().as_deref().map(View::stamp) == view.as_deref().map(View::stamp) {
                break Arc::new(survey);
            }
        };
        let now = self.now();
        {
            let mut caller = self.caller.lock();
            caller.survey = survey.clone();
            caller.surveyed_at = Some(now);
            caller.surveys_ended = caller.surveys_begun;
        }
        if let Some(replica) = &self.replica {
            update_upkeep(replica, &survey);
            self.update_dismissed(replica, &previous, &survey, dismissed);
        }
        self.changed.notify_waiters();
        survey
    }

    /// Asks each member under its disk id. An instance of the ring is asked too, unless it has just responded as one.
    async fn probe_all(&self, view: Option<&View>, previous: &Survey) -> Survey {
        let ring = self.host.ring();
        let members = view.into_iter().flat_map(|view| view.targets().values());
        let is_member = |id: &&String| {
            let report = previous.reports.get(*id);
            report.zip(view).is_some_and(|(report, view)| view.targets().contains_key(&report.disk))
        };
        let ids: BTreeSet<&String> = ring.iter().flatten().chain(self.replica.as_ref().map(|own| &own.id)).collect();
        let instances = ids.into_iter().filter(|id| !is_member(id)).map(|id| Target::Instance(id.as_str().into()));
        let targets: Vec<Target> = members.cloned().chain(instances).collect();
        let results = join_all(targets.iter().map(|target| self.probe(view, target))).await;

        let mut survey = Survey { record: view.map(|view| view.record.clone()), ring, ..Survey::default() };
        for (target, result) in targets.iter().zip(results) {
            let id = target.id().to_string();
            match result {
                Ok(Reply::Report(report)) => drop(survey.reports.entry(id).or_insert(*report)),
                Ok(_) => drop(survey.failures.insert(id, Failure::unexpected_reply())),
                Err(failure) => drop(survey.failures.insert(id, failure)),
            }
        }
        survey.failures.retain(|id, _| !survey.reports.contains_key(id));
        survey
    }

    async fn probe(&self, view: Option<&View>, target: &Target) -> Result<Reply, Failure> {
        let missed = target.disk().filter(|disk| self.caller.lock().missed.remove(disk));
        let from = self.replica.as_ref().filter(|own| own.disk.log_end().is_some()).map(|own| own.disk_id());
        let probe = Body::Probe { has_missed_writes: missed.is_some(), from };
        let result = self.exchange(view, target, &probe, self.now() + PROBE_TIMEOUT).await;
        if result.is_err() {
            self.caller.lock().missed.extend(missed);
        }
        result
    }

    /// Dismisses the disks of forgotten instances, and takes back those that have returned. `dismissed` is from before
    /// the survey, so that no older report overrules a leave.
    fn update_dismissed(
        &self,
        replica: &Arc<Replica>,
        previous: &Survey,
        survey: &Survey,
        dismissed: BTreeSet<DiskId>,
    ) {
        let Some(record) = &survey.record else { return };
        // An entry that this node has seen disappear was forgotten, by an operator or by auto-forget. Mere absence
        // proves nothing, because the ring in gossip is empty after a stop of all nodes.
        let rings = previous.ring.as_ref().zip(survey.ring.as_ref());
        let removed = rings.into_iter().flat_map(|(before, after)| before.difference(after));
        let forgotten: Vec<DiskId> = removed.flat_map(|id| record.disks_of(id)).collect();
        let stays = |disk: &DiskId| survey.report_of(*disk).is_some_and(|one| !matches!(one.wish, Wish::Leave { .. }));
        let returned: BTreeSet<DiskId> = dismissed.into_iter().filter(stays).collect();
        if forgotten.is_empty() && returned.is_empty() {
            return;
        }
        let replica = replica.clone();
        self.host.spawn(Box::pin(async move {
            let saved = replica.save(move |saved| {
                saved.dismissed.retain(|disk| !returned.contains(disk));
                saved.dismiss(forgotten);
            });
            // The disk reports its own failure.
            let _ = saved.await;
        }));
    }

    /// The first instance that responds proposes, and so does one that wants to join or leave. The others step in
    /// later, because those may be unable to reach a quorum.
    async fn propose_if_due(&self, replica: &Replica, survey: &Survey, due: &mut Option<Due>) {
        let is_first = survey.reports.keys().next() == Some(&replica.id);
        let Some(record) = &survey.record else {
            if is_first
                && self.settings.founds_by_itself
                // Only the operator of a ported or restored service knows when all its instances have started.
                && !survey.reports.values().any(|report| report.brings_rows)
                && let Ok(layout) = first_layout(survey, ShardSizes::default())
            {
                // The next survey tries again.
                let _ = self.propose_founding(survey, layout).await;
            }
            return;
        };
        let Some(change) = next_change(survey) else {
            *due = None;
            return;
        };
        let kind = discriminant(&change);
        let planned = due.take().filter(|due| due.stamp == record.stamp && due.change == kind).unwrap_or_else(|| {
            let has_wish = survey.reports.get(&replica.id).is_some_and(|own| own.wish != Wish::Keep);
            let gather = if matches!(change, Change::Begin(_) | Change::Abandon) { GATHER } else { Duration::ZERO };
            let standby = match (is_first, has_wish) {
                (true, _) => Duration::ZERO,
                (false, true) => self.jitter(GATHER),
                (false, false) => STANDBY + self.jitter(STANDBY),
            };
            Due { stamp: record.stamp, change: kind, at: self.now() + gather + standby }
        });
        if self.now() < planned.at {
            *due = Some(planned);
        } else if self.propose_step(record, change.apply(record)).await.is_err() {
            *due = Some(Due { at: self.now() + self.jitter(BUSY_PAUSE), ..planned });
        }
    }
}

/// Tells the replica's upkeep about a survey of its own step, and wakes its work.
fn update_upkeep(replica: &Replica, survey: &Survey) {
    let Some(record) = &survey.record else { return };
    let mut state = replica.state.lock();
    if state.saved.stamp() == Some(record.stamp) {
        let disk = state.saved.disk;
        state.upkeep.observe(disk, survey);
    }
    drop(state);
    replica.work_due.notify_one();
}
