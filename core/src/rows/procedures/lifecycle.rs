//! This node's readiness, its status and its leave.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Rows;
use super::observe::SURVEY_LIMIT;
use super::replica::Replica;
use crate::rows::Rule;
use crate::rows::decisions::plan::why_leave_cannot_finish;
use crate::rows::decisions::survey::Survey;
use crate::rows::decisions::upkeep::Standing;
use crate::rows_status::{RowsHealth, RowsStatus};

/// How long a leave waits for a replacement that is not in the ring yet, because it has started at the same moment.
const GRACE: Duration = Duration::from_secs(2);

impl Rows {
    /// Returns why this node is not ready. An instance is ready when it has its rows, and a gateway when it knows the
    /// layout. Without a layout, both are ready once every instance has said that it has none.
    #[must_use]
    pub fn why_not_ready(&self) -> Option<String> {
        if self.host.omits(Rule::Wait) {
            return None;
        }
        let survey = self.survey();
        if self.view().is_none() {
            if survey.ring != self.host.ring() {
                return Some("it is asking the instances for their layout".to_owned());
            }
            return (!survey.is_unfounded()).then(|| survey.why_no_record());
        }
        let replica = self.replica.as_ref()?;
        let is_drained = self.host.standing() == Standing::Drained;
        // A drained instance needs no rows. While a layout has its id, though, those of an earlier disk must still move.
        let is_omitted = survey.record.as_ref().is_some_and(|record| record.disks_of(&replica.id).next().is_none());
        if is_drained && is_omitted && survey.has_quorum() {
            return None;
        }
        let state = replica.state.lock();
        let reason = match &state.saved.record {
            Some(record) => state.upkeep.why_not_ready(state.saved.disk, record)?,
            None => "it has not saved the layout",
        };
        let obstacle = state.obstacle.clone();
        drop(state);
        match replica.disk.failure().or(obstacle).or_else(|| survey.record.as_ref().and(survey.obstacle())) {
            Some(obstacle) => Some(format!("{reason}, but {obstacle}")),
            None => Some(reason.to_owned()),
        }
    }

    /// Returns the status as of the last survey, which is at most some seconds old.
    #[must_use]
    pub fn status(&self) -> RowsStatus {
        let survey = self.survey();
        let mut status = RowsStatus::of(&self.settings.ring, &self.settings.name, &survey);
        let now = self.now();
        let is_current = self.caller.lock().surveyed_at.is_some_and(|at| now - at < SURVEY_LIMIT);
        if !is_current {
            status.health = RowsHealth::Unknown;
            status.summary = "this node has not asked the instances recently".to_owned();
            status.members.iter_mut().for_each(|member| member.may_stop = false);
        }
        status.not_ready = self.why_not_ready();
        if let Some(replica) = &self.replica {
            let disk = replica.disk_id().to_string();
            let own = status.members.iter().find(|member| member.disk == disk);
            status.may_stop = own.map_or(is_current && status.health != RowsHealth::Unknown, |own| own.may_stop);
            let is_withdrawn = self.host.standing() == Standing::Drained || replica.state.lock().upkeep.is_leaving;
            status.is_disk_needed = !(is_withdrawn && is_free(replica, &survey));
            let state = replica.state.lock();
            status.rows_copied = state.rows_copied;
            status.rows_removed = state.rows_removed;
        }
        status
    }

    /// Asks the instances, and returns the status.
    pub async fn fresh_status(&self) -> RowsStatus {
        self.within(SURVEY_LIMIT, self.next_survey()).await;
        self.status()
    }

    /// Has this instance's rows moved to the others, and returns when its disk may be deleted.
    ///
    /// # Errors
    /// Returns the reason why the disk is still needed: no other instance can take its place, the move cannot proceed,
    /// or it has taken longer than `limit`.
    pub async fn leave(&self, limit: Duration) -> Result<(), String> {
        let Some(replica) = self.replica.as_ref().filter(|_| !self.host.omits(Rule::Wait)) else { return Ok(()) };
        replica.state.lock().upkeep.is_leaving = true;
        let left = self.within(limit, self.wait_until_free(replica)).await;
        let left = left.unwrap_or_else(|| Err("its rows did not move within hand_over_timeout".to_owned()));
        left.map_err(|reason| format!("rows {}: keep this instance's disk, because {reason}", self.settings.name))
    }

    async fn wait_until_free(&self, replica: &Replica) -> Result<(), String> {
        // If this process ends first, the others still replace it when they can.
        if self.view().is_some_and(|view| view.record.is_open) {
            self.dismiss(BTreeSet::from([replica.disk_id()])).await;
        }
        let began = self.now();
        let mut wait = self.wait();
        let mut survey = wait.first().await;
        loop {
            let current = survey.map_err(|error| format!("its rows cannot move: {error}"))?;
            let Some(record) = &current.record else { return may_delete_unfounded(replica).await };
            if is_free(replica, &current) {
                return Ok(());
            }
            if !record.is_open {
                return Err("the founding has not finished".to_owned());
            }
            let dead_end = why_leave_cannot_finish(&current, record, &replica.saved());
            if let Some(reason) = dead_end.filter(|_| self.now() - began >= GRACE && !current.has_newcomer()) {
                return Err(reason.to_owned());
            }
            survey = wait.next(dead_end.map(str::to_owned).or_else(|| current.obstacle())).await;
        }
    }
}

fn is_free(replica: &Replica, survey: &Survey) -> bool {
    let state = replica.state.lock();
    let disk = state.saved.disk;
    let is_current = |stamp| Some(stamp) >= state.saved.stamp();
    let record = survey.record.as_ref().filter(|record| is_current(record.stamp));
    record.is_some_and(|record| survey.is_free(disk, state.upkeep.has_offered(disk, record)))
}

/// Checks that a disk without a record has no rows, and has not voted for a founding.
async fn may_delete_unfounded(replica: &Replica) -> Result<(), String> {
    if replica.disk.has_rows().await.map_err(|failure| failure.to_string())? {
        return Err("it has rows, and knows no layout".to_owned());
    }
    let saved = replica.saved();
    if saved.accepted.is_some() || saved.record.is_some() {
        return Err("a founding may have made it a member".to_owned());
    }
    Ok(())
}
