//! Finds missed writes in the other members' logs, at a cost that does not depend on the number of rows.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::Rows;
use super::compare::PAGE_TIMEOUT;
use super::replica::Replica;
use super::unreadable::Unreadable;
use super::walk::MAX_PAGE_ROWS;
use crate::rows::decisions::survey::Survey;
use crate::rows::model::layout::DiskId;
use crate::rows::model::log::{Mark, Writes};
use crate::rows::model::message::{Body, Failure, Reply};
use crate::rows::model::selection::{Position, Selection};
use crate::rows::model::view::View;

/// The shortest pause between two rounds. Each also waits for a survey, which tells whose log has grown.
const MIN_PAUSE: Duration = Duration::from_secs(1);

impl Rows {
    /// Reads the logs that have grown, and saves the notes. Never returns.
    pub(super) async fn follow_logs(&self, replica: &Replica) {
        let mut saved = None;
        loop {
            let survey = self.later_survey().await;
            self.follow_all(replica, &survey).await;
            let notes = replica.state.lock().notes.clone();
            // The disk reports its own failure.
            if saved.as_ref() != Some(&notes) && replica.disk.save_notes(&notes).await.is_ok() {
                saved = Some(notes);
            }
            self.host.sleep(MIN_PAUSE).await;
        }
    }

    async fn follow_all(&self, replica: &Replica, survey: &Survey) {
        let Some(view) = replica.view() else { return };
        for peer in survey.reports.values().filter(|peer| peer.log.is_some() && peer.store_failure.is_none()) {
            if replica.state.lock().notes.mark_of(peer.disk) == peer.log {
                continue;
            }
            // The next round tries again. Until a repair succeeds, the status shows that rows are missing here.
            if let Err(Failure::Store(_) | Failure::NoRoom(_)) = self.follow(replica, &view, peer.disk).await {
                replica.demand_repair();
            }
        }
    }

    /// Copies the rows that a source has logged since its mark, if it has one, and that this replica lacks.
    pub(super) async fn follow(&self, replica: &Replica, view: &Arc<View>, source: DiskId) -> Result<(), Failure> {
        let _alone = replica.following.lock().await;
        let reader = replica.disk_id();
        let Some(mut from) = replica.state.lock().notes.mark_of(source) else { return Ok(()) };
        let mut goal = None;
        loop {
            let began = self.now();
            let reply = self.ask(view, source, &Body::Log { reader, from }, began + PAGE_TIMEOUT).await?;
            let Reply::Log { page, end } = reply else { return Err(Failure::unexpected_reply()) };
            let Some(page) = page else {
                return replica.update_at(view, |state| {
                    state.notes.read_to(source, end);
                    state.notes.doubt(source);
                });
            };
            let is_last = page.next >= *goal.get_or_insert(end.number);
            if !is_last && page.next <= from.number {
                return Err(Failure::unexpected_reply());
            }
            if !is_last {
                self.rest_since(began).await;
            }
            self.copy_missed(replica, view, source, page.writes).await?;
            from = Mark { number: page.next, ..end };
            replica.update_at(view, |state| state.notes.read_to(source, from))?;
            if is_last {
                return Ok(());
            }
        }
    }

    async fn copy_missed(
        &self,
        replica: &Replica,
        view: &Arc<View>,
        source: DiskId,
        writes: Vec<Writes>,
    ) -> Result<(), Failure> {
        let mut keys = BTreeSet::new();
        let mut fingerprints = Vec::new();
        for Writes { tenant, versions } in writes {
            let recent = replica.disk.recent.lock();
            for version in versions.into_iter().filter(|version| !recent.contains(version.digest)) {
                keys.insert(Position { tenant: tenant.clone(), key: version.key });
                fingerprints.push(version.digest);
            }
        }
        while !keys.is_empty() {
            let some = Selection::Keys((0..MAX_PAGE_ROWS).map_while(|_| keys.pop_first()).collect());
            match self.copy(replica, view, source, &some, &mut Unreadable::default()).await {
                // A row that stays refused must not hold up the log. The repair reports it.
                Err(Failure::BadRow(_)) => {
                    replica.update_at(view, |state| state.notes.doubt(source))?;
                    replica.demand_repair();
                }
                other => other?,
            }
        }
        // The other replicas have logged the same puts.
        replica.disk.recent.lock().extend(fingerprints);
        Ok(())
    }
}

impl Replica {
    /// Returns a page of this disk's log, with the keys that either layout gives to `reader`.
    pub(super) async fn log_page(self: &Arc<Self>, view: &View, reader: DiskId, from: Mark) -> Result<Reply, Failure> {
        self.check_history(self.disk_id(), from).await?;
        let end = self.log_end().ok_or_else(|| Failure::Unreachable("its store has no log".to_owned()))?;
        let mut page = self.disk.read_log(from.number..end.number).await?;
        if let Some(page) = &mut page {
            page.writes.retain_mut(|Writes { tenant, versions }| {
                let shards = view.shards(tenant);
                let is_readers = |ring_key| shards.both().any(|shard| shard.replicas(ring_key).contains(&reader));
                versions.retain(|version| is_readers(version.key.ring_key()));
                !versions.is_empty()
            });
        }
        Ok(Reply::Log { page, end })
    }
}
