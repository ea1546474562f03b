//! Runs a replica's pulls, repairs and sweeps, one at a time.

use std::mem::take;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};

use super::Rows;
use super::compare::Purpose;
use super::replica::Replica;
use super::sweep::Scope;
use crate::backoff::Backoff;
use crate::rows::Rule;
use crate::rows::decisions::plan::is_complete;
use crate::rows::model::view::View;

/// The shortest interval between passes that nothing has asked for. They find the writes whose caller crashed before it
/// could report a missing copy, and the rows that have expired or become unreadable.
const BACKGROUND_INTERVAL: Duration = Duration::from_secs(300);

/// That interval is at least this many times as long as such a pass.
const BACKGROUND_FACTOR: u32 = 20;

/// The pauses after work that has failed, or that is due again at once. A new step ends them.
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));

impl Rows {
    pub(super) async fn work(self: &Arc<Self>, replica: &Arc<Replica>) {
        let mut retry = RETRY;
        let mut background_at = self.now() + BACKGROUND_INTERVAL + self.jitter(BACKGROUND_INTERVAL / 5);
        loop {
            self.within(self.time_until(background_at), replica.work_due.notified()).await;
            let began = self.now();
            let is_background = began >= background_at;
            let view = replica.view();
            let is_done = match &view {
                Some(view) => self.work_at(replica, view, is_background).await,
                None => true,
            };
            let took = self.now() - began;
            if is_background {
                background_at = self.now() + BACKGROUND_INTERVAL.max(took * BACKGROUND_FACTOR);
            }
            if is_done {
                retry = RETRY;
            } else if let Some(view) = view {
                self.within(retry.next_delay() + took, self.until_superseded(&view)).await;
                replica.work_due.notify_one();
            }
        }
    }

    /// Does all work that is due and possible. Returns `false` if some failed, or a repair is due again.
    async fn work_at(self: &Arc<Self>, replica: &Arc<Replica>, view: &Arc<View>, is_background: bool) -> bool {
        let own = replica.disk_id();
        let record = &view.record;
        if is_background {
            replica.disk.forget_unreadable();
            replica.state.lock().upkeep.sweep.demand();
        }
        // The survey that this step has started tells which members to ask, and wakes this task again.
        let survey = self.survey();
        if survey.record.as_ref().is_none_or(|surveyed| surveyed.stamp != record.stamp) {
            return true;
        }
        if !survey.has_quorum() {
            let _ = replica.update_at(view, |state| state.obstacle = survey.obstacle());
            return true;
        }
        replica.state.lock().obstacle = None;
        if record.installed.names(own) && take(&mut replica.state.lock().brings_rows) && record.is_open {
            self.note_missed(view.targets().keys().copied());
        }
        let upkeep = || replica.state.lock().upkeep.clone();
        let mut outcome = Ok(());

        if record.pending.as_ref().is_some_and(|pending| pending.names(own))
            && upkeep().pulled != Some(record.stamp.step)
        {
            outcome = self.pull(replica, view).await;
        }
        let repairs = record.installed.names(own) && (upkeep().repair.is_due() || is_background);
        if repairs {
            outcome = outcome.and(self.repair(replica, view).await);
        }
        let sweep = upkeep().sweep;
        // A full disk may have to remove its moved rows before it can get those that it lacks.
        let needs_room = record.pending.is_none() && replica.disk.lack_of_room().is_some();
        if sweep.is_due() && (is_complete(&survey, record) || needs_room || self.host.omits(Rule::Confirm)) {
            let swept = self.sweep(replica, view, Scope::All).await;
            outcome = outcome.and(swept.map(|()| replica.state.lock().upkeep.sweep.finish(sweep)));
        }
        // Expired rows need no confirmation, so they do not wait for a member that is missing.
        if is_background && upkeep().sweep.is_due() {
            outcome = outcome.and(self.sweep(replica, view, Scope::Expired).await);
        }
        if (replica.disk.take_need_for_repair() || repairs) && record.is_open {
            self.restore_unreadable(replica).await;
        }

        let is_done = outcome.is_ok() && !(repairs && upkeep().repair.is_due());
        let is_outdated = self.view().is_some_and(|latest| latest.stamp() != record.stamp);
        is_outdated || replica.update_at(view, |state| state.obstacle = outcome.err()).is_err() || is_done
    }

    async fn pull(&self, replica: &Replica, view: &View) -> Result<(), String> {
        let before = replica.state.lock().upkeep.repair;
        if !self.host.omits(Rule::Pull) {
            let copied = pin!(self.compare(replica, view, Purpose::Pull));
            match select(copied, pin!(self.count_gained(replica, view))).await {
                Either::Left((copied, _)) => copied?,
                Either::Right((_, copied)) => copied.await?,
            }
        }
        let _ = replica.update_at(view, |state| {
            state.upkeep.pulled = Some(view.stamp().step);
            // A new member has just compared all its keys.
            if !view.record.installed.names(state.saved.disk) {
                state.upkeep.repair.finish(before);
            }
        });
        self.wake();
        Ok(())
    }

    async fn repair(&self, replica: &Replica, view: &View) -> Result<(), String> {
        let before = replica.state.lock().upkeep.repair;
        self.compare(replica, view, Purpose::Repair).await?;
        let _ = replica.update_at(view, |state| {
            state.upkeep.has_rows = true;
            state.upkeep.repair.finish(before);
        });
        self.wake();
        Ok(())
    }
}
