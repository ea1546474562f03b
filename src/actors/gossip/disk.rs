//! The part of the gossip actor that passes the core's tasks to the disk actor, and reports on disks.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use actix::{ActorFutureExt, AsyncContext, Context, Recipient, WrapFuture};
use annulus_core::kv::gossip::durability::{Disk, DiskStatus, DoubtProblem, Outcome, Owner, Primary, Task, Unsaved};
use annulus_core::swim::Durable;
use annulus_core::wire::Key;
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use rand::RngExt as _;
use tokio::sync::oneshot;

use super::Gossip;
use super::confirmations::RETRY_INTERVAL;
use super::shared::GossipShared;
use crate::actors::diagnostics::notices::{self, Notice};
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;
use crate::actors::membership::seed_tracker::Isolation;
use crate::actors::protocol::{DiskTask, SaveKey, SetMeta};
use crate::actors::supervision::batch::Outbox;

/// A durable node's connection to its disk.
pub(crate) struct DiskLink {
    pub(crate) path: PathBuf,
    /// The length of the file.
    pub(crate) size: Arc<AtomicU64>,
    /// The previous process's trace of changes that it could not save.
    pub(crate) unsaved: Option<Unsaved>,
    pub(crate) tasks: Recipient<DiskTask>,
    /// Requests to the gossip actor.
    pub(crate) saves: Outbox<SaveKey>,
    /// The owner without its labels, which can change.
    pub(crate) owner: Owner,
    /// With two stores, the mirror actor sets this.
    pub(crate) primary: Mutex<Option<Primary>>,
}

/// The outcome of the running task. It outlives a crash of the gossip actor, so that tasks never overlap.
pub(super) type PendingOutcome = Arc<Mutex<oneshot::Receiver<Outcome>>>;

impl DiskLink {
    pub(super) fn new_disk(&self, shared: &GossipShared) -> Disk {
        let node = Durable::new(&self.owner.node).node;
        let mut disk = Disk::new(shared.now(), self.owner.clone(), node, shared.events.env().rng().random());
        disk.file = self.path.display().to_string();
        if let Some(unsaved) = self.unsaved {
            disk.found_unsaved(unsaved);
        }
        disk
    }
}

pub(crate) const fn doubt_code(problem: &DoubtProblem) -> ProblemCode {
    match problem {
        DoubtProblem::ValuesLost(_) => ProblemCode::ValuesLost,
        DoubtProblem::DiskSetAside(_) => ProblemCode::DiskSetAside,
        DoubtProblem::DiskOutdated(_) => ProblemCode::DiskOutdated,
    }
}

impl GossipShared {
    /// Waits until all changes so far are on the disk, if there is one. Returns the reason for a failure.
    pub(crate) async fn sync_disk(&self, within: Duration) -> Result<(), String> {
        let Some(link) = self.disk.get() else { return Ok(()) };
        let (id, mut confirmed) = self.confirmations.register();
        let begun = tokio::time::Instant::now();
        loop {
            link.saves.send(SaveKey { key: None, id });
            if tokio::time::timeout(RETRY_INTERVAL, confirmed.recv()).await.is_ok() {
                return Ok(());
            }
            if let Some(failure) = &self.disk_status.lock().failure {
                return Err(failure.clone());
            }
            if begun.elapsed() >= within {
                return Err("it did not respond in time".to_owned());
            }
        }
    }

    /// Returns the notices about this node's disk.
    pub(crate) fn disk_notices(&self) -> Vec<Notice> {
        let Some(path) = self.disk.get().map(|link| link.path.display()) else { return Vec::new() };
        let status = self.disk_status.lock();
        let unchecked = status.unchecked.as_ref().map(|reason| {
            notices::DISK_UNCHECKED.with(format!("The values in {path} may be old or incomplete, because {reason}."))
        });
        let replaced = status.replaced.iter().map(|text| notices::DISK_REPLACED.with(format!("In {path}, {text}.")));
        replaced.chain(unchecked).collect()
    }

    /// Updates the problems and this node's announcement.
    pub(super) fn report_disks(&self, status: &DiskStatus) {
        let earlier = std::mem::replace(&mut *self.disk_status.lock(), status.clone());
        if earlier == *status {
            return;
        }
        let set = |code, subject: &str, text: Option<String>| match text {
            Some(text) => self.events.raise(code, subject, Severity::Warning, text),
            None => self.events.clear(code, subject),
        };
        for problem in earlier.doubts.keys().chain(status.doubts.keys()) {
            set(doubt_code(problem), problem.subject(), status.doubts.get(problem).cloned());
        }
        let blocked = status.export_blocked.as_ref().map(|reason| format!("exports fail, because {reason}"));
        set(ProblemCode::ExportBlocked, "", blocked);

        let Some(link) = self.disk.get() else { return };
        let path = link.path.display().to_string();
        let failed = status.failure.as_ref().map(|reason| {
            format!(
                "cannot use {path}: {reason}. New values exist only in memory on this node, and its disk confirms \
                 nothing. Check the space and the permissions of node.data_dir; the node retries automatically"
            )
        });
        set(ProblemCode::DiskFailed, &path, failed);

        let mut durable = Durable::new(&link.owner.node);
        durable.holds_expiry = status.holds_expiry;
        durable.has_failed = status.failure.is_some();
        if let Some(membership) = self.announce.get() {
            membership.do_send(SetMeta::Durable(durable));
        }
    }
}

impl Gossip {
    /// Passes the current primary store, labels and keys to the core.
    pub(super) fn update_disk(&mut self) {
        let Some((link, disk)) = self.shared.disk.get().zip(self.transfers.disk_mut()) else { return };
        let options = self.membership.wire.options();
        disk.primary = *link.primary.lock();
        options.label.as_bytes().clone_into(&mut disk.owner.label);
        disk.gossip_keys = options.keyring.iter().map(Key::fingerprint).collect();
        disk.awaits_seeds = matches!(*self.membership.seed_tracker.isolation.borrow(), Isolation::Unready(_));
        disk.owner.accepted_labels = options.accepted_labels.iter().map(|label| label.as_bytes().to_vec()).collect();
    }

    pub(super) fn run_disk_task(&mut self, task: Task, ctx: &mut Context<Self>) {
        let Some(link) = self.shared.disk.get() else { return };
        let (outcome, pending) = oneshot::channel();
        link.tasks.do_send(DiskTask { task, outcome });
        self.disk_outcome = Some(Arc::new(Mutex::new(pending)));
        self.await_disk(ctx);
    }

    pub(super) fn await_disk(&self, ctx: &mut Context<Self>) {
        let Some(pending) = self.disk_outcome.clone() else { return };
        let outcome = std::future::poll_fn(move |context| pending.lock().poll_unpin(context));
        ctx.spawn(outcome.into_actor(self).map(|outcome, this, ctx| {
            this.disk_outcome = None;
            let outcome = outcome.unwrap_or_else(|_| Outcome::Failed("the disk actor has restarted".to_owned()));
            this.transfers.disk_completed(this.shared.now(), &mut this.shared.store(), outcome);
            this.pump(ctx);
        }));
    }
}
