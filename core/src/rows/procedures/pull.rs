//! A member's pull for a pending layout.
//!
//! Most of the changing keys of an earlier member are keys that it has, and of which one other replica changes. It
//! finds those in the logs instead of reading them, but only after all members have compared their
//! [essential](crate::rows::model::selection::Selection::Essential) keys. By then a majority has every acknowledged
//! row, so none depends on a log.

use std::pin::pin;
use std::sync::Arc;

use futures_util::future::{Either, select};

use super::Rows;
use super::compare::Purpose;
use super::replica::Replica;
use crate::rows::Rule;
use crate::rows::decisions::survey::Survey;
use crate::rows::model::view::View;

impl Rows {
    /// Does as much of the pull as is possible now. `survey` must be at the step of `view`.
    pub(super) async fn pull(&self, replica: &Replica, view: &Arc<View>, survey: &Survey) -> Result<(), String> {
        let own = replica.disk_id();
        let step = Some(view.stamp().step);
        if replica.update_at(view, |state| state.notes.begin_pull(own, &view.record, survey)).is_err() {
            return Ok(());
        }
        let before = replica.state.lock().upkeep.clone();
        let uses_logs = replica.state.lock().notes.can_pull_from_logs(own, survey);
        if before.pulled_essentials != step {
            self.pull_and_count(replica, view, if uses_logs { Purpose::PullEssentials } else { Purpose::Pull }).await?;
            let _ = replica.update_at(view, |state| state.upkeep.pulled_essentials = step);
            self.wake();
        } else if !uses_logs {
            self.compare(replica, view, Purpose::Pull).await?;
        }
        if uses_logs {
            if !survey.have_others_essentials(own) {
                return Ok(());
            }
            self.compare(replica, view, Purpose::Repair).await?;
        }
        let _ = replica.update_at(view, |state| {
            state.upkeep.pulled = step;
            // A new member has just compared all its keys.
            if !view.record.installed.names(own) {
                state.upkeep.repair.finish(before.repair);
            }
        });
        self.wake();
        Ok(())
    }

    async fn pull_and_count(&self, replica: &Replica, view: &Arc<View>, purpose: Purpose) -> Result<(), String> {
        if self.host.omits(Rule::Pull) {
            return Ok(());
        }
        match select(pin!(self.compare(replica, view, purpose)), pin!(self.count_gained(replica, view))).await {
            Either::Left((copied, _)) => copied,
            Either::Right((_, copied)) => copied.await,
        }
    }
}
