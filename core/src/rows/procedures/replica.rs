//! An instance's disk and the state that it has saved. All changes to either go through here.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use tokio::sync::{Notify, RwLock, oneshot};

use super::Host;
use super::disk::Disk;
use super::pieces::Transfers;
use crate::rows::Rule;
use crate::rows::decisions::notes::Notes;
use crate::rows::decisions::saved::Saved;
use crate::rows::decisions::upkeep::Upkeep;
use crate::rows::model::any_store::{AnyStore, MAX_CONCURRENT, Origin, Outcome};
use crate::rows::model::layout::DiskId;
use crate::rows::model::log::Mark;
use crate::rows::model::message::{Failure, TenantRows};
use crate::rows::model::record::Stamp;
use crate::rows::model::view::View;

pub(super) struct Replica {
    pub(super) host: Arc<dyn Host>,
    pub(super) id: String,
    pub(super) disk: Disk,
    /// Merges share this lock. A save or a removal has it alone, so that neither the record nor a row changes between
    /// its check and its effect.
    changes: RwLock<()>,
    pub(super) state: Mutex<State>,
    /// Held while a peer's log is read, so that no row is copied twice.
    pub(super) following: tokio::sync::Mutex<()>,
    pub(super) transfers: Mutex<Transfers>,
    /// Notified when work may have become due or possible.
    pub(super) work_due: Notify,
}

pub(super) struct State {
    /// What the disk has.
    pub(super) saved: Arc<Saved>,
    /// The record in `saved`.
    pub(super) view: Option<Arc<View>>,
    pub(super) upkeep: Upkeep,
    pub(super) notes: Notes,
    /// Why the last work at this step failed.
    pub(super) obstacle: Option<String>,
    /// Whether the disk had rows before it knew a layout, as after a port or a restore, and the others may lack them.
    pub(super) brings_rows: bool,
    pub(super) rows_copied: u64,
    pub(super) rows_removed: u64,
}

impl Replica {
    pub(super) async fn open(host: Arc<dyn Host>, id: &str, store: Arc<dyn AnyStore>) -> Result<Arc<Self>, String> {
        const REMEDY: &str =
            "make this a new disk: remove the record but not the rows, as DiskStore::open_restored does";
        let disk = Disk::new(host.clone(), store);
        let unreadable = |reason| format!("the store's record cannot be read: {reason}. You can {REMEDY}");
        let saved = match disk.load_record().await.map_err(|failure| failure.to_string())? {
            Some(bytes) => Saved::decode(&bytes).map_err(unreadable)?,
            None => Saved::new(id.to_owned(), DiskId(host.random())),
        };
        if saved.instance != id {
            return Err(format!(
                "the store belongs to instance {:?}. Set node.id to that, or {REMEDY}",
                saved.instance
            ));
        }
        // A loaded record is saved again too, because the previous process may have ended before its sync.
        disk.save_record(saved.encode()?).await.map_err(|failure| failure.to_string())?;
        let brings_rows = saved.record.is_none() && disk.has_rows().await.map_err(|failure| failure.to_string())?;
        let mut notes = disk.load_notes().await.map_err(|failure| failure.to_string())?;
        notes.resume(&saved, brings_rows);
        if let Some(end) = disk.log_end() {
            notes.begin_run(host.random(), end);
            disk.save_notes(&notes).await.map_err(|failure| failure.to_string())?;
        }
        let state = State {
            brings_rows,
            notes,
            view: saved.record.clone().map(View::new).transpose().map_err(unreadable)?,
            upkeep: Upkeep::new(saved.record.as_ref()),
            saved: Arc::new(saved),
            obstacle: None,
            rows_copied: 0,
            rows_removed: 0,
        };
        Ok(Arc::new(Self {
            host,
            id: id.to_owned(),
            disk,
            changes: RwLock::new(()),
            state: Mutex::new(state),
            following: tokio::sync::Mutex::new(()),
            transfers: Mutex::default(),
            work_due: Notify::new(),
        }))
    }

    pub(super) fn saved(&self) -> Arc<Saved> {
        self.state.lock().saved.clone()
    }

    pub(super) fn view(&self) -> Option<Arc<View>> {
        self.state.lock().view.clone()
    }

    pub(super) fn disk_id(&self) -> DiskId {
        self.state.lock().saved.disk
    }

    /// Changes the state, unless the saved record is no longer `view`.
    pub(super) fn update_at(&self, view: &View, change: impl FnOnce(&mut State)) -> Result<(), Failure> {
        let mut state = self.state.lock();
        if state.saved.stamp() != Some(view.stamp()) {
            return Err(Failure::Outdated);
        }
        change(&mut state);
        Ok(())
    }

    pub(super) fn demand_repair(&self) {
        self.state.lock().upkeep.repair.demand();
        self.work_due.notify_one();
    }

    /// Like [`Replica::merge`], for copies. If a row is refused, the others are still stored.
    pub(super) async fn merge_copies(&self, stamp: Option<Stamp>, parts: Vec<TenantRows>) -> Outcome {
        self.merge(stamp, parts, Origin::Copy).await.into_iter().fold(Ok(()), worse)
    }

    /// Merges rows in batches that fit the store's pace, between which a vote can be saved. Returns the outcome of each
    /// part. `stamp` is the record by which the rows belong here.
    pub(super) async fn merge(&self, stamp: Option<Stamp>, parts: Vec<TenantRows>, origin: Origin) -> Vec<Outcome> {
        let tenants: BTreeSet<&String> = parts.iter().map(|part| &part.tenant).collect();
        let tenants = tenants.into_iter().cloned().collect();
        let mut outcomes = vec![Ok(()); parts.len()];
        let mut rest = VecDeque::from(parts);
        while !rest.is_empty() {
            let first = outcomes.len() - rest.len();
            let batch = take_batch(&mut rest, self.disk.write_pace.rows());
            let _shared = self.changes.read().await;
            for (outcome, next) in outcomes[first..].iter_mut().zip(self.disk.merge(batch, origin).await) {
                *outcome = worse(outcome.clone(), next);
            }
        }
        let mut state = self.state.lock();
        if state.saved.stamp() != stamp {
            state.notes.unswept.add(Some(tenants));
            state.upkeep.sweep.demand();
        }
        outcomes
    }

    /// Returns the end of this disk's log, if it has one.
    pub(super) fn log_end(&self) -> Option<Mark> {
        let end = self.disk.log_end()?;
        self.state.lock().notes.own_mark(end)
    }

    /// Checks how far a peer has read the log of `disk`. If this disk has since gone back in time, it must not count
    /// for the rows and votes that it has lost. It then takes a new id, and this fails.
    pub(super) async fn check_history(self: &Arc<Self>, disk: DiskId, seen: Mark) -> Result<(), Failure> {
        if !self.disk.log_end().is_some_and(|end| self.state.lock().notes.has_gone_back(seen, end)) {
            return Ok(());
        }
        let new_disk = DiskId(self.host.random());
        let saved = self.save(move |saved| saved.renew(disk, new_disk)).await?;
        if saved.disk == new_disk {
            let text = format!("the disk {disk} of the rows has gone back in time, as a restored snapshot does");
            self.host.warn(&format!("{text}; it keeps its rows, and joins as the disk {new_disk}"));
        }
        Err(Failure::OtherDisk)
    }

    /// Saves a record, if it is later than the saved one.
    pub(super) async fn learn(self: &Arc<Self>, view: Arc<View>) -> Result<(), Failure> {
        let new_disk = DiskId(self.host.random());
        let predecessor = view.record.disks_of(&self.id).next().filter(|_| self.host.omits(Rule::DiskIds));
        let record = view.record.clone();
        let learn = move |saved: &mut Saved| {
            saved.disk = predecessor.unwrap_or(saved.disk);
            saved.learn(&record, new_disk);
        };
        self.save_with(Some(view), learn).await.map(drop)
    }

    /// Saves a change other than a new record, and returns the result.
    pub(super) async fn save(
        self: &Arc<Self>,
        change: impl FnOnce(&mut Saved) + Send + 'static,
    ) -> Result<Arc<Saved>, Failure> {
        self.save_with(None, change).await
    }

    /// `view` is the record that `change` may learn.
    async fn save_with(
        self: &Arc<Self>,
        view: Option<Arc<View>>,
        change: impl FnOnce(&mut Saved) + Send + 'static,
    ) -> Result<Arc<Saved>, Failure> {
        self.exclusively(async move |replica| {
            let before = replica.saved();
            let mut after = Saved::clone(&before);
            change(&mut after);
            if after == *before {
                return Ok(before);
            }
            replica.disk.save_record(after.encode().map_err(Failure::Store)?).await?;

            let mut state = replica.state.lock();
            if after.disk != before.disk {
                state.notes.follow_disk(after.disk);
                state.upkeep.start_over();
                state.brings_rows = true;
            }
            if let Some(view) = view.filter(|_| after.stamp() != before.stamp()) {
                let pulled = state.upkeep.pulled;
                state.notes.advance(after.disk, before.record.as_ref(), &view.record, pulled);
                state.upkeep.advance(after.disk, before.record.as_ref(), &view.record);
                state.obstacle = None;
                state.view = Some(view);
                replica.work_due.notify_one();
            }
            state.saved = Arc::new(after);
            Ok(state.saved.clone())
        })
        .await
    }

    /// Runs `work` while nothing else changes the disk. It runs to its end even if the caller is dropped, because the
    /// store may be unable to call it off.
    pub(super) async fn exclusively<T, F>(
        self: &Arc<Self>,
        work: impl FnOnce(Arc<Self>) -> F + Send + 'static,
    ) -> Result<T, Failure>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Failure>> + Send,
    {
        let (sender, result) = oneshot::channel();
        let replica = self.clone();
        let task = async move {
            let _alone = replica.changes.write().await;
            let _ = sender.send(work(replica.clone()).await);
        };
        self.host.spawn(task.boxed());
        result.await.unwrap_or_else(|_| Err(Failure::Unreachable("its runtime has ended".to_owned())))
    }
}

/// A failure of the store takes precedence over a refusal.
fn worse(one: Outcome, other: Outcome) -> Outcome {
    [one, other].into_iter().filter_map(Result::err).min_by_key(Failure::is_refusal).map_or(Ok(()), Err)
}

/// Takes the first `rows` rows, or the first [`MAX_CONCURRENT`] parts.
fn take_batch(parts: &mut VecDeque<TenantRows>, mut rows: usize) -> Vec<TenantRows> {
    let mut batch = Vec::new();
    while rows > 0
        && batch.len() < MAX_CONCURRENT
        && let Some(mut part) = parts.pop_front()
    {
        if part.rows.len() > rows {
            parts.push_front(TenantRows { tenant: part.tenant.clone(), rows: part.rows.split_off(rows) });
        }
        rows -= part.rows.len();
        batch.push(part);
    }
    batch
}
