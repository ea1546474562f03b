//! The steps that an operator asks for: a founding, other shard sizes, a forget and an accepted loss.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;

use super::Rows;
use super::observe::{PROBE_TIMEOUT, SURVEY_LIMIT};
use crate::rows::decisions::plan;
use crate::rows::decisions::survey::Survey;
use crate::rows::model::error::{RowsError, RowsErrorKind as Kind};
use crate::rows::model::layout::{DiskId, Layout};
use crate::rows::model::message::Body;
use crate::rows::model::record::Record;
use crate::rows_status::ShardSizes;

/// How long a call waits while its change cannot proceed. A change that is copying rows has no time limit.
const PATIENCE: Duration = Duration::from_secs(10);

/// Decides when to give up on an obstacle.
pub(super) struct Wait<'a> {
    rows: &'a Rows,
    stalled_since: Option<Instant>,
}

impl Rows {
    /// Founds the first layout, unless one exists, and waits until it serves requests.
    ///
    /// # Errors
    /// Fails if an instance does not respond, there are fewer domains than replicas, or a layout exists but has no
    /// quorum.
    pub async fn found(&self, shard_sizes: ShardSizes) -> Result<(), RowsError> {
        let mut wait = self.wait();
        let mut survey = wait.first().await?;
        loop {
            let obstacle = match &survey.record {
                Some(record) if record.is_open && survey.has_quorum() => return Ok(()),
                // After a restore, a node that has kept running passes the old record to the new disks.
                Some(record) if record.is_open => {
                    Some(format!("a layout exists already, and {}", self.status().summary))
                }
                Some(_) => survey.obstacle(),
                None => match plan::first_layout(&survey, shard_sizes.clone()) {
                    Ok(layout) => self.propose_founding(&survey, layout).await.err(),
                    Err(obstacle) => Some(obstacle),
                },
            };
            survey = wait.next(obstacle).await?;
        }
    }

    /// Changes the shard sizes, and waits until the rows have moved. `change` runs again if another step comes between.
    ///
    /// # Errors
    /// Refuses sizes that leave no room for two layouts in the record. Fails if the layout has no quorum, or the change
    /// cannot finish. It may then still take effect.
    pub async fn resize_shards(&self, change: &(dyn Fn(&mut ShardSizes) + Sync)) -> Result<(), RowsError> {
        let mut wait = self.wait();
        let mut survey = wait.first().await?;
        let mut proposed = None;
        loop {
            let mut obstacle = survey.obstacle_of_members();
            if let Some(record) = survey.record.as_ref().filter(|record| record.pending.is_none() && obstacle.is_none())
            {
                let mut shard_sizes = record.installed.shard_sizes.clone();
                // A change such as doubling must not apply twice.
                if proposed.as_ref() != Some(&shard_sizes) {
                    change(&mut shard_sizes);
                }
                if shard_sizes == record.installed.shard_sizes {
                    return Ok(());
                }
                proposed = Some(shard_sizes.clone());
                let layout = Layout { shard_sizes, ..record.installed.clone() };
                // Every later change has this layout and its successor in one record.
                let later = Record { installed: layout.clone(), ..record.begin(layout.clone()) };
                later.encode().map_err(|reason| self.error(Kind::Refused, &reason))?;
                obstacle = match layout.has_quorum(|disk| survey.works(disk)) {
                    true => self.propose_step(record, record.begin(layout)).await.err(),
                    false => Some(survey.outages(&layout)),
                };
            }
            survey = wait.next(obstacle).await?;
        }
    }

    /// Lets the fleet remove the member with this id while it does not respond. Returns `false` if there is none.
    ///
    /// # Errors
    /// Fails if no member could be told.
    pub async fn forget(&self, id: &str) -> Result<bool, RowsError> {
        let survey = self.wait().first().await?;
        let disks: BTreeSet<DiskId> = survey.record.iter().flat_map(|record| record.disks_of(id)).collect();
        if disks.is_empty() {
            return Ok(false);
        }
        match self.dismiss(disks).await {
            true => Ok(true),
            false => Err(self.error(Kind::Unavailable, &format!("no member could be told to forget {id}"))),
        }
    }

    /// Gives up the rows that only these disks had, and waits until other instances have taken their places.
    ///
    /// # Errors
    /// Fails without a change if a disk responds, the others have every row, or further members are missing.
    pub async fn accept_loss(&self, disks: &[String]) -> Result<(), RowsError> {
        let refused = |reason: &str| self.error(Kind::Refused, reason);
        let parse = |text: &String| text.parse().map_err(|_| refused(&format!("{text:?} is not a disk id")));
        let lost = disks.iter().map(parse).collect::<Result<BTreeSet<DiskId>, _>>()?;
        if lost.is_empty() {
            return Err(refused("name the disks that are lost"));
        }
        let mut wait = self.wait();
        let mut survey = wait.first().await?;
        loop {
            let record = survey.record.as_ref().ok_or_else(|| refused(&survey.why_no_record()))?;
            let obstacle = if !lost.is_subset(&record.barred) {
                let next = plan::accept_loss(&survey, record, &lost).map_err(|reason| refused(&reason))?;
                self.propose_to_all(&survey, next).await.err()
            } else if record.awaits_replacements() || !record.is_open {
                let is_stuck = record.pending.is_none() && record.is_open && plan::next_change(&survey).is_none();
                survey.obstacle().or_else(|| is_stuck.then(|| "no instance can replace the lost ones".to_owned()))
            } else {
                return Ok(());
            };
            survey = wait.next(obstacle).await?;
        }
    }

    /// Tells all members that these may be removed. Returns whether another member has saved that.
    pub(super) async fn dismiss(&self, disks: BTreeSet<DiskId>) -> bool {
        let body = Body::Dismiss(disks.clone());
        while let Some(view) = self.view() {
            let deadline = self.now() + PROBE_TIMEOUT;
            let others = view.targets().keys().filter(|disk| !disks.contains(disk));
            let results = join_all(others.map(|disk| self.ask(&view, *disk, &body, deadline))).await;
            if self.view().is_some_and(|latest| latest.stamp() == view.stamp()) {
                return results.iter().any(Result::is_ok);
            }
        }
        false
    }

    pub(super) const fn wait(&self) -> Wait<'_> {
        Wait { rows: self, stalled_since: None }
    }
}

impl Wait<'_> {
    /// Returns a survey that begins now.
    pub(super) async fn first(&self) -> Result<Arc<Survey>, RowsError> {
        self.rows.wake();
        self.later_survey().await
    }

    /// Returns a later survey, unless there has been an obstacle for too long.
    pub(super) async fn next(&mut self, obstacle: Option<String>) -> Result<Arc<Survey>, RowsError> {
        let now = self.rows.now();
        match obstacle {
            Some(obstacle) if now - *self.stalled_since.get_or_insert(now) >= PATIENCE => {
                return Err(self.rows.error(Kind::Unavailable, &obstacle));
            }
            Some(_) => self.rows.wake(),
            None => self.stalled_since = None,
        }
        self.later_survey().await
    }

    async fn later_survey(&self) -> Result<Arc<Survey>, RowsError> {
        let survey = self.rows.within(SURVEY_LIMIT, self.rows.later_survey()).await;
        survey.ok_or_else(|| self.rows.error(Kind::Unavailable, "this node has stopped asking the instances"))
    }
}
