//! Runs a replica's pulls, repairs and sweeps, one at a time.

use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use super::Rows;
use super::compare::Purpose;
use super::replica::Replica;
use super::sweep::Scope;
use super::unreadable::Unreadable;
use crate::backoff::Backoff;
use crate::rows::Rule;
use crate::rows::decisions::notes::Unswept;
use crate::rows::decisions::plan::is_complete;
use crate::rows::decisions::survey::Survey;
use crate::rows::model::selection::Selection;
use crate::rows::model::view::View;

/// The shortest interval between passes that nothing has asked for. They find the rows that have expired or become
/// unreadable, and the missed writes that are in no log and whose caller crashed before it could report them.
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
            let mut state = replica.state.lock();
            state.notes.unswept = Unswept::All;
            state.upkeep.sweep.demand();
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
            outcome = self.pull(replica, view, &survey).await;
        }
        let audits = is_background && !self.host.omits_background_comparison();
        let repairs = record.installed.names(own) && (upkeep().repair.is_due() || audits);
        if repairs {
            let purpose = if audits { Purpose::Audit } else { Purpose::Repair };
            outcome = outcome.and(self.repair(replica, view, purpose).await);
        } else if record.installed.names(own) && record.pending.is_none() {
            self.compare_with_new_logs(replica, view, &survey).await;
        }
        // A full disk may have to remove its moved rows before it can get those that it lacks.
        let needs_room = record.pending.is_none() && replica.disk.lack_of_room().is_some();
        if upkeep().sweep.is_due() && (is_complete(&survey, record) || needs_room || self.host.omits(Rule::Confirm)) {
            outcome = outcome.and(self.sweep_what_is_due(replica, view).await);
        }
        // Expired rows need no confirmation, so they do not wait for a member that is missing.
        if is_background && upkeep().sweep.is_due() {
            outcome = outcome.and(self.sweep(replica, view, &Selection::All, Scope::Expired).await);
        }
        if (replica.disk.take_need_for_repair() || repairs) && record.is_open {
            self.restore_unreadable(replica, view).await;
        }

        let is_done = outcome.is_ok() && !(repairs && upkeep().repair.is_due());
        let is_outdated = self.view().is_some_and(|latest| latest.stamp() != record.stamp);
        is_outdated || replica.update_at(view, |state| state.obstacle = outcome.err()).is_err() || is_done
    }

    async fn repair(&self, replica: &Replica, view: &Arc<View>, purpose: Purpose) -> Result<(), String> {
        let before = replica.state.lock().upkeep.repair;
        self.compare(replica, view, purpose).await?;
        let _ = replica.update_at(view, |state| {
            state.upkeep.has_rows = true;
            state.upkeep.repair.finish(before);
        });
        self.wake();
        Ok(())
    }

    /// Compares all rows once with each member whose log this one does not read yet, as after an upgrade.
    async fn compare_with_new_logs(&self, replica: &Replica, view: &Arc<View>, survey: &Survey) {
        for source in self.sources(replica, view).into_iter().filter(|source| survey.works(*source)) {
            if survey.report_of(source).is_some_and(|report| replica.state.lock().notes.awaits_comparison(report)) {
                // No write is known to be missing, so a failure is no obstacle. It is tried again after a survey.
                let _ = self.compare_with(replica, view, Purpose::Repair, source, &mut Unreadable::default()).await;
            }
        }
    }

    async fn sweep_what_is_due(&self, replica: &Arc<Replica>, view: &Arc<View>) -> Result<(), String> {
        let before = replica.state.lock().upkeep.sweep;
        let unswept = replica.state.lock().notes.unswept.clone();
        let selection = match unswept {
            Unswept::Moved(tenants) => Selection::Foreign { holder: replica.disk_id(), tenants },
            Unswept::All => Selection::All,
        };
        self.sweep(replica, view, &selection, Scope::All).await?;
        let mut state = replica.state.lock();
        state.upkeep.sweep.finish(before);
        if !state.upkeep.sweep.is_due() {
            state.notes.unswept = Unswept::default();
        }
        Ok(())
    }
}
