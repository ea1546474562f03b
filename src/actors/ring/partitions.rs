//! The partition ring actor: watches a partition ring, publishes it for lookups and maintains this node's partitions in
//! it. There is one per ring.

mod reports;
pub(crate) mod shared;
pub(crate) mod state_file;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix::{
    Actor, ActorContext, ActorFutureExt, AsyncContext, Context, Handler, StreamHandler, Supervised, WrapFuture,
};
use annulus_core::kv::KeyChange;
use annulus_core::ring::partition::{PartitionFaults, PartitionLifecycler, PartitionMonitor, PartitionRingDesc};

use self::shared::PartitionRingShared;
use self::state_file::PartitionsFile;
use super::other_name;
use crate::actors::diagnostics::events::NodeEvent;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;
use crate::actors::protocol::{Shutdown, drillable};

/// Interval between reconciliations while the ring does not change, for time-based transitions.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(5);

/// Minimum interval between writes.
const MIN_WRITE_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct PartitionRing {
    shared: Arc<PartitionRingShared>,
    /// The last ring that the store has delivered since this actor started. It is published unless it has another name.
    stored: Option<PartitionRingDesc>,
    /// Whether a write is in progress.
    writing: bool,
    /// Whether the actor is in the pause that follows each write. Without that pause, two nodes with the same id would
    /// overwrite each other in a tight loop.
    throttled: bool,
    /// Whether the states of the partitions are being saved.
    saving: bool,
    leaving: bool,
    /// Whether the published ring is current.
    fresh: bool,
    monitor: PartitionMonitor,
}

impl PartitionRing {
    pub(crate) fn new(shared: Arc<PartitionRingShared>) -> Self {
        let monitor = shared.monitor.clone();
        Self {
            shared,
            stored: None,
            writing: false,
            throttled: false,
            saving: false,
            leaving: false,
            fresh: false,
            monitor,
        }
    }

    /// Raises or clears the problems about partitions and their owners. An unreachable store has its own problem.
    fn report(&mut self) {
        let shared = &self.shared;
        let ring = shared.ring.load_full();
        let instances = shared.instances.as_ref().map(|ring| ring.load_full());
        let faults = if self.fresh && shared.refusal().is_none() {
            self.monitor.check(shared.clock.corrected(shared.env.now()), &ring, instances.as_deref())
        } else {
            self.monitor = shared.monitor.clone();
            PartitionFaults::default()
        };
        reports::faults(shared, &ring, instances.as_deref(), &faults);
    }

    /// Computes the tokens of this node's partitions on a blocking thread, as that can take a second.
    fn prepare(&self, ctx: &mut Context<Self>) {
        let (Some(config), None) = (self.shared.own.clone(), self.shared.keeper.get()) else { return };
        let keeper = self.shared.env.spawn_blocking(move || PartitionLifecycler::new(config));
        ctx.spawn(keeper.into_actor(self).map(|keeper, this, ctx| match keeper {
            Ok(keeper) => {
                let _ = this.shared.keeper.set(keeper);
                this.reconcile(ctx);
            }
            Err(error) => {
                tracing::error!(ring = %this.shared.name, %error,
                    "could not compute the tokens of this node's partitions");
                ctx.stop();
            }
        }));
    }

    /// Builds and publishes the ring before handling anything else. It is built on a blocking thread, as deriving
    /// tokens can take a second.
    fn publish(&self, desc: PartitionRingDesc, ctx: &mut Context<Self>) {
        let before = self.shared.ring.load_full();
        let built = self.shared.env.spawn_blocking(move || before.updated(&desc));
        ctx.wait(built.into_actor(self).map(|built, this, ctx| match built {
            Ok(ring) => {
                let shared = &this.shared;
                let partitions = ring.desc().live().count();
                shared.ring.swap(Arc::new(ring));
                shared.is_read.store(true, Ordering::Release);
                shared.published.send_modify(|count| *count += 1);
                shared.events.publish(NodeEvent::PartitionRingChanged { ring: shared.name.clone(), partitions });
                this.report();
                this.reconcile(ctx);
            }
            Err(error) => {
                tracing::error!(ring = %this.shared.name, %error, "could not build the partition ring");
                ctx.stop();
            }
        }));
    }

    /// Updates the known states of this node's partitions, and saves them if the file lacks them.
    fn save(&mut self, ctx: &mut Context<Self>) {
        let shared = self.shared.clone();
        let (Some(file), Some(keeper), Some(stored)) = (&shared.file, shared.keeper.get(), &self.stored) else {
            return;
        };
        if shared.refusal().is_none() {
            keeper.remember(stored, &mut file.latest.lock(), shared.clock.theirs(shared.env.now()));
        }
        if self.saving || !file.is_outdated() {
            return;
        }
        self.saving = true;
        let saved = self.shared.env.spawn_blocking(move || shared.file.as_ref().map_or(Ok(()), PartitionsFile::save));
        ctx.spawn(saved.into_actor(self).map(|result, this, ctx| {
            let result = result.unwrap_or_else(|error| Err(std::io::Error::other(error)));
            this.saving = false;
            if let Some(file) = &this.shared.file {
                file.report(&result, &this.shared.events);
            }
            // The states may have changed meanwhile. After a failure, the next reconciliation tries again.
            if result.is_ok() {
                this.save(ctx);
            }
        }));
    }

    /// Reconciles this node's partitions in the ring with their desired state.
    fn reconcile(&mut self, ctx: &mut Context<Self>) {
        self.save(ctx);
        if self.writing || self.throttled || self.leaving || self.stored.is_none() || self.shared.keeper.get().is_none()
        {
            return;
        }
        let shared = self.shared.clone();
        let now = shared.clock.theirs(shared.env.now());
        shared.reconciles.fetch_add(1, Ordering::Relaxed);
        if shared.reconciled(self.stored.as_ref(), now).is_none() {
            return self.shared.events.clear(ProblemCode::PartitionsNotWritten, &self.shared.name);
        }
        self.writing = true;
        self.throttled = true;
        let work = async move { shared.edit(|ring, now| Ok(shared.reconciled(ring, now))).await };
        ctx.spawn(work.into_actor(self).map(|written, this, ctx| {
            this.writing = false;
            ctx.run_later(MIN_WRITE_INTERVAL, |this, ctx| {
                this.throttled = false;
                this.reconcile(ctx);
            });
            // Only a failure needs handling here. After a successful write, the watch delivers the new ring.
            if let Err(error) = written {
                this.shared.reconciles_failed.fetch_add(1, Ordering::Relaxed);
                let text = format!(
                    "cannot write this node's partitions to the store: {error}. Until the write succeeds, other nodes \
                     see them as missing or in their previous state. Check the store and this node's write access"
                );
                this.shared.events.raise(ProblemCode::PartitionsNotWritten, &this.shared.name, Severity::Warning, text);
            }
        }));
    }
}

impl Actor for PartitionRing {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.add_stream(self.shared.store.watch_key(&self.shared.key));
        ctx.run_interval(RECONCILE_INTERVAL, |this, ctx| {
            this.report();
            this.reconcile(ctx);
        });
        self.prepare(ctx);
        if self.leaving {
            self.leave(ctx);
        }
    }
}

impl Supervised for PartitionRing {
    fn restarting(&mut self, _: &mut Self::Context) {
        // The ring stays published; `started` reopens the watch, which delivers the current value.
        *self = Self { leaving: self.leaving, ..Self::new(self.shared.clone()) };
    }
}

drillable!(PartitionRing);

impl StreamHandler<KeyChange> for PartitionRing {
    fn handle(&mut self, change: KeyChange, ctx: &mut Self::Context) {
        self.fresh = change.fresh;
        let shared = &self.shared;
        if !change.fresh {
            let text = format!(
                "{} is unreachable, or its value for {:?} cannot be read. Lookups use the last known partition ring, \
                 and partition states do not change. Check that the store is running and reachable from this node",
                shared.store.name(),
                shared.key
            );
            return shared.events.raise(ProblemCode::StoreLost, &shared.name, Severity::Warning, text);
        }
        shared.events.clear(ProblemCode::StoreLost, &shared.name);
        let ring = match &change.entry {
            None => PartitionRingDesc::default(),
            Some(entry) => match entry.value.downcast_ref::<PartitionRingDesc>() {
                Some(ring) => ring.clone(),
                None => {
                    tracing::error!(ring = %shared.name, "the value under the ring's key is not a partition ring");
                    return;
                }
            },
        };
        self.stored = Some(ring.clone());
        if let Some(guard) = &shared.name_guard {
            guard.lock().observe_partitions(&ring);
        }
        let refusal = shared.refusal();
        other_name::report(&shared.events, "partition_rings", &shared.name, &shared.key, refusal.as_ref());
        let ring = if refusal.is_some() { PartitionRingDesc::default() } else { ring };
        if ring == *shared.ring.load().desc() {
            shared.is_read.store(true, Ordering::Release);
            self.report();
            self.reconcile(ctx);
        } else {
            self.publish(ring, ctx);
        }
    }

    /// The watch ends if the task that feeds it has crashed.
    fn finished(&mut self, ctx: &mut Self::Context) {
        tracing::error!(ring = %self.shared.name, "the watch on the partition ring ended; restarting its actor");
        ctx.stop();
    }
}

impl Handler<Shutdown> for PartitionRing {
    type Result = ();

    fn handle(&mut self, _: Shutdown, ctx: &mut Self::Context) {
        self.leaving = true;
        self.leave(ctx);
    }
}

impl PartitionRing {
    /// Handles shutdown. The node stays an owner of its partitions unless `remove_owner_on_shutdown` is set.
    fn leave(&mut self, ctx: &mut Context<Self>) {
        if self.writing || self.saving {
            // A pending write could undo the removal, and a pending save may have the last change of a state.
            ctx.run_later(Duration::from_millis(50), Self::leave);
            return;
        }
        let shared = self.shared.clone();
        let work = async move {
            if shared.own.is_none() || !shared.remove_owner {
                return Ok(());
            }
            shared.edit(|ring, now| Ok(shared.left(ring, now))).await.map(drop)
        };
        ctx.spawn(work.into_actor(self).map(|left, this, _| {
            this.shared.finished.send_replace(Some(left.map_err(|error| error.to_string())));
        }));
    }
}
